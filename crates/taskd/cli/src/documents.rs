//! `taskd completions` and `taskd man`: generate scripts and manual pages from the command-line definition.

use std::io;
use std::path::Path;

use clap::{Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use super::args::{Cli, CompletionsArgs, ManArgs};
use super::failure::Failure;
use super::output;
use crate::exit::{self, Exit};

/// The manual section for user commands.
const SECTION: &str = "1";

pub(super) fn completions(args: &CompletionsArgs) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(
        clap_complete::Shell::from(args.shell),
        &mut Cli::command(),
        "taskd",
        &mut script,
    );
    output::raw(&script)?;
    Ok(Exit::Ok)
}

pub(super) fn man(args: &ManArgs) -> Result<Exit, Failure> {
    let dir = &args.dir;
    let failed = |error| {
        Failure::new(Exit::Failure, format!("cannot write manual pages to {}: {error}", dir.display()))
    };
    std::fs::create_dir_all(dir).map_err(failed)?;
    // `help` does not get a page.
    let mut program = Cli::command().disable_help_subcommand(true);
    program.build();
    let count = write_pages(&program, &[], dir).map_err(failed)?;
    output::line(&format!(
        "wrote {count} manual pages; view the main page with man -l {}",
        dir.join("taskd.1").display()
    ))?;
    Ok(Exit::Ok)
}

/// Writes the pages of a command and its subcommands, and returns their number. `above` lists the pages of the parent commands.
fn write_pages(command: &Command, above: &[&str], dir: &Path) -> io::Result<usize> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    std::fs::write(dir.join(format!("{name}.{SECTION}")), page(command, above)?)?;
    let path = [above, &[name]].concat();
    let mut count = 1;
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        count += write_pages(subcommand, &path, dir)?;
    }
    Ok(count)
}

fn page(command: &Command, above: &[&str]) -> io::Result<Vec<u8>> {
    let man = Man::new(command.clone())
        .section(SECTION)
        // An empty date would be omitted, which would shift the following arguments of `.TH`.
        .date(" ")
        .source(concat!("taskd ", env!("CARGO_PKG_VERSION")))
        .manual("User Commands");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    if command.get_arguments().any(|argument| !argument.is_hide_set()) {
        man.render_options_section(&mut page)?;
    }
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    let mut rest = Roff::default();
    if let Some(help) = command.get_after_long_help().or_else(|| command.get_after_help()) {
        explanations(&mut rest, help.to_string().trim_end_matches(exit::HELP));
    }
    exit_codes(&mut rest);
    if !above.is_empty() {
        rest.control("SH", ["SEE ALSO"]);
        let pages = above.iter().rev().enumerate().flat_map(|(n, page)| {
            [roman(if n == 0 { "" } else { ", " }), bold(*page), roman(format!("({SECTION})"))]
        });
        rest.text(pages.collect::<Vec<_>>());
    }
    rest.to_writer(&mut page)?;
    Ok(page)
}

/// Renders the help text that follows a command's flags as examples and notes. Indented lines are code, and the others are prose.
fn explanations(page: &mut Roff, help: &str) {
    let mut section = "";
    for block in help.split("\n\n").map(|block| block.trim_matches('\n')).filter(|block| !block.is_empty()) {
        let examples = block.strip_prefix("Examples:\n");
        // A list of examples may contain blank lines.
        let wanted = match examples {
            Some(_) => "EXAMPLES",
            None if block.starts_with(' ') && !section.is_empty() => section,
            None => "NOTES",
        };
        if section != wanted {
            section = wanted;
            page.control("SH", [section]);
        }
        page.control("PP", []);
        let mut in_code = false;
        for line in examples.unwrap_or(block).lines() {
            if line.starts_with(' ') != in_code {
                in_code = !in_code;
                page.control(if in_code { "EX" } else { "EE" }, []);
            }
            page.text([roman(line)]);
        }
        if in_code {
            page.control("EE", []);
        }
    }
}

/// Renders the exit codes, which are the same for all commands.
fn exit_codes(page: &mut Roff) {
    /// Width of the column with the codes in [`exit::HELP`].
    const CODES: usize = 5;
    page.control("SH", ["EXIT CODES"]);
    for line in exit::HELP.lines().skip(1) {
        let (code, meaning) = line.split_at(CODES);
        if !code.trim().is_empty() {
            page.control("TP", []);
            page.text([bold(code.trim())]);
        }
        page.text([roman(meaning.trim())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(page: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        man(&ManArgs { dir: dir.path().join("new/man1") }).unwrap();
        std::fs::read_to_string(dir.path().join("new/man1").join(page)).unwrap()
    }

    #[test]
    fn each_command_has_a_page_with_its_flags_examples_and_exit_codes() {
        let page = text_of("taskd-task-submit.1");
        for part in [
            ".TH taskd-task-submit 1 \" \" \"taskd ",
            ".SH EXAMPLES",
            "\\-\\-retries",
            "\\-\\-addr",
            ".SH NOTES",
            "{\"percent\"",
            ".SH \"EXIT CODES\"\n.TP\n\\fB0\\fR\nsuccess\n",
            "\\fBtaskd\\-task\\fR(1), \\fBtaskd\\fR(1)",
        ] {
            assert!(page.contains(part), "{part} is missing:\n{page}");
        }
        let first = text_of("taskd.1");
        assert_eq!(first.matches("SH \"EXIT CODES\"").count(), 1, "{first}");
        assert!(!first.contains("Exit codes"), "{first}");
    }
}
