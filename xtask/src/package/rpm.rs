//! Builds RPMs for Enterprise Linux 8 and later with `rpmbuild`.
//!
//! The scriptlets are the Debian maintainer scripts, with RPM's argument translated. As on Debian, `postinst`
//! creates the configuration, and the package does not own it. RPM would rename an edited `%config` file on
//! removal, and a reinstalled member of a cluster would then start as a single machine.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use harness::process;

use super::system::{Package, copy, maintainer, normalize_modes};
use crate::install;

/// A section of the spec file that runs a maintainer script.
struct Scriptlet {
    section: &'static str,
    script: &'static str,
    /// Replaces RPM's argument, the number of versions that will be installed, with those of dpkg.
    prelude: &'static str,
}

/// An upgrade runs the old version's `%preun` and `%postun` after the new version's `%post`, so they must not
/// stop or change anything.
const ON_REMOVAL: &str = "[ \"$1\" = 0 ] || exit 0\nset -- remove";
const SCRIPTLETS: [Scriptlet; 3] = [
    Scriptlet {
        section: "post",
        script: "postinst",
        prelude: "if [ \"$1\" = 1 ]; then set -- configure; else set -- configure unknown; fi",
    },
    Scriptlet { section: "preun", script: "prerm", prelude: ON_REMOVAL },
    Scriptlet { section: "postun", script: "postrm", prelude: ON_REMOVAL },
];

/// Makes the result independent of the build machine, and readable by RPM 4.14, also in FIPS mode.
const MACROS: &str = "\
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_filedigest_algorithm 8
%global _rpmformat 4
%global _buildhost localhost
%global source_date_epoch_from_changelog 0
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1";

/// Builds the package in `output`, and returns its path. `work` is a new directory for intermediate files.
pub(super) fn build(package: &Package, work: &Path, output: &Path, fast: bool) -> Result<PathBuf> {
    install::programs(&[("rpmbuild", "rpm")])?;
    let root = work.join("root");
    copy(&package.root, &root)?;
    // Only Debian's zsh searches this directory.
    let completions = root.join("usr/share/zsh/vendor-completions");
    if completions.exists() {
        fs::rename(&completions, completions.with_file_name("site-functions"))?;
    }
    normalize_modes(&root)?;
    let listed = process::run(Command::new("find").arg(&root).args(["-printf", "%y /%P\n"]), "")?;
    let mut files: Vec<_> = listed.lines().filter_map(|line| file_entry(package.name, line)).collect();
    files.sort();

    let architecture = if package.is_native { ARCH } else { "noarch" };
    let spec = work.join("package.spec");
    fs::write(&spec, spec_file(package, &files.join("\n"), fast)?)?;
    let name = format!("{}-{}-1.{architecture}.rpm", package.name, package.version);
    let mut rpmbuild = Command::new("rpmbuild");
    rpmbuild.args(["-bb", "--quiet", "--nodeps", "--target", &format!("{architecture}-linux")]);
    rpmbuild.arg("--define").arg(format!("_topdir {}", work.display()));
    process::run(rpmbuild.arg(spec).env("PACKAGE_ROOT", root), "")?;
    let path = output.join(&name);
    fs::rename(work.join("RPMS").join(architecture).join(name), &path)?;
    Ok(path)
}

/// Converts a file's type and path, as in `d /usr`, to its line in `%files`. Returns `None` for a directory
/// that belongs to another package.
fn file_entry(package: &str, listed: &str) -> Option<String> {
    let (kind, path) = listed.split_once(' ')?;
    let documentation = path.strip_prefix(&format!("/usr/share/doc/{package}/"));
    // Unlike other documentation, licenses are also installed with `--excludedocs`.
    let is_license = documentation.is_some_and(|name| {
        ["copyright", "licenses/", "third-party-licences"].iter().any(|start| name.starts_with(start))
    });
    let directive = match kind {
        "d" if path.split('/').any(|part| part == package) => "%dir ",
        "d" => return None,
        _ if is_license => "%license ",
        _ if documentation.is_some() || path.starts_with("/usr/share/man/") => "%doc ",
        _ => "",
    };
    Some(format!("{directive}\"{path}\""))
}

fn spec_file(package: &Package, files: &str, fast: bool) -> Result<String> {
    let Package { name, version, summary, description, license, rpm_relations, .. } = package;
    let payload = if fast { "w1.gzdio" } else { "w6.xzdio" };
    let packager = maintainer();
    let mut spec = format!(
        "{MACROS}
%global _binary_payload {payload}
%global __docdir_path %{{nil}}

Name: {name}
Version: {version}
Release: 1
Summary: {summary}
License: {license}
Packager: {packager}
AutoReqProv: no
{rpm_relations}

%description
{description}

%install
mkdir -p \"$RPM_BUILD_ROOT\"
cp -a \"$PACKAGE_ROOT/.\" \"$RPM_BUILD_ROOT\"

%files
%defattr(-,root,root,-)
{files}
"
    );
    for Scriptlet { section, script, prelude } in SCRIPTLETS {
        let text = fs::read_to_string(package.scripts.join(script))?.replace('%', "%%");
        spec += &format!("\n%{section}\n{prelude}\n{text}");
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_owns_its_files_and_only_its_own_directories() {
        for (listed, entry) in [
            ("d /", None),
            ("d /usr/share/doc", None),
            ("d /usr/share/doc/p/guides", Some(r#"%dir "/usr/share/doc/p/guides""#)),
            ("f /usr/bin/taskd", Some(r#""/usr/bin/taskd""#)),
            ("f /usr/share/doc/p/copyright", Some(r#"%license "/usr/share/doc/p/copyright""#)),
            ("f /usr/share/doc/p/a b.md", Some(r#"%doc "/usr/share/doc/p/a b.md""#)),
        ] {
            assert_eq!(file_entry("p", listed).as_deref(), entry);
        }
    }

    #[test]
    fn scriptlets_pass_the_arguments_of_dpkg() {
        let printed = |count: &str| {
            SCRIPTLETS.map(|scriptlet| {
                let script = format!("{}\nprintf %s \"$*\"", scriptlet.prelude);
                process::run(Command::new("sh").args(["-c", &script, "sh", count]), "").unwrap()
            })
        };
        assert_eq!(printed("0")[1..], ["remove", "remove"]);
        assert_eq!(printed("1"), ["configure", "", ""]);
        assert_eq!(printed("2")[0], "configure unknown");
    }
}
