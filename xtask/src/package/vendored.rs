//! The JavaScript libraries that the binary contains for the web UI. Cargo's metadata does not list them.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// The directory of the libraries, relative to the workspace.
const DIRECTORY: &str = "crates/taskd/web/page/vendor";

/// A copy of an npm package.
#[derive(Debug)]
pub(super) struct Library {
    pub(super) name: &'static str,
    pub(super) version: &'static str,
    /// The SPDX identifier of the license.
    pub(super) license: &'static str,
    /// The license text, relative to [`DIRECTORY`].
    license_file: &'static str,
}

pub(super) const LIBRARIES: [Library; 2] = [
    Library { name: "lit-html", version: "3.3.3", license: "BSD-3-Clause", license_file: "LICENSE" },
    Library { name: "uplot", version: "1.6.32", license: "MIT", license_file: "uplot/LICENSE" },
];

impl Library {
    /// Reads the license text from the workspace at `root`.
    pub(super) fn license_text(&self, root: &Path) -> Result<String> {
        let path = root.join(DIRECTORY).join(self.license_file);
        let text = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
        Ok(text.replace("\r\n", "\n").trim_matches('\n').to_owned())
    }
}

/// Adds the libraries to a CycloneDX document, as direct dependencies of the component that it describes.
pub(super) fn add_to_sbom(sbom: &mut Value) -> Option<()> {
    let root = sbom.pointer("/metadata/component/bom-ref")?.clone();
    for Library { name, version, license, .. } in LIBRARIES {
        let purl = format!("pkg:npm/{name}@{version}");
        sbom.get_mut("components")?.as_array_mut()?.push(json!({
            "type": "library",
            "bom-ref": purl,
            "name": name,
            "version": version,
            "scope": "required",
            "licenses": [{ "expression": license }],
            "purl": purl,
        }));
        let dependencies = sbom.get_mut("dependencies")?.as_array_mut()?;
        dependencies.push(json!({ "ref": purl }));
        let of_root = dependencies.iter_mut().find(|entry| entry["ref"] == root)?;
        of_root.get_mut("dependsOn")?.as_array_mut()?.push(purl.into());
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_matches_the_vendor_directory() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let readme = fs::read_to_string(root.join(DIRECTORY).join("README.md")).unwrap();
        let rows: Vec<_> = readme.lines().filter(|line| line.starts_with("| `")).collect();
        assert_eq!(rows.len(), LIBRARIES.len());
        for (row, library) in rows.into_iter().zip(LIBRARIES) {
            assert!(row.starts_with(&format!("| `{}` {} |", library.name, library.version)), "{row}");
            assert!(row.contains(&format!("[{}]({})", library.license, library.license_file)), "{row}");
            assert!(library.license_text(&root).unwrap().contains("Copyright"));
        }
    }

    #[test]
    fn the_sbom_lists_the_libraries_as_dependencies() {
        let mut sbom = json!({
            "metadata": { "component": { "bom-ref": "node" } },
            "components": [],
            "dependencies": [{ "ref": "taskd" }, { "ref": "node", "dependsOn": ["taskd"] }],
        });
        add_to_sbom(&mut sbom).unwrap();
        let added: Vec<_> = sbom["components"].as_array().unwrap().iter().map(|one| &one["purl"]).collect();
        assert_eq!(added.len(), LIBRARIES.len());
        assert_eq!(sbom["dependencies"][1]["dependsOn"], json!(["taskd", added[0], added[1]]));
    }
}
