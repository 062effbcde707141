//! Turns the program of each release into a module with a test that calls its `main`.
//!
//! `main` is private, and `include!` rejects a file with inner doc comments, so each module is a copy of the
//! program with the test appended.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let output = PathBuf::from(env::var("OUT_DIR")?);
    println!("cargo::rerun-if-changed=..");
    let mut modules = Vec::new();
    for entry in fs::read_dir("..")? {
        let entry = entry?;
        let Ok(release) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        let path = entry.path().join("client/src/main.rs");
        let source = fs::read_to_string(&path)
            .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
        let test = format!("#[test]\nfn keeps_working() {{\n    crate::check({release}, main());\n}}\n");
        let module = output.join(format!("release_{release}.rs"));
        fs::write(&module, format!("{source}\n{test}"))?;
        modules.push(format!("#[path = {module:?}]\nmod release_{release};\n"));
    }
    modules.sort();
    fs::write(output.join("programs.rs"), modules.concat())?;
    Ok(())
}
