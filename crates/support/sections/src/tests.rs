use super::*;

fn said(text: &str) -> String {
    let all = read(text, 100, |root, problems| {
        let name = root.take("name").and_then(|field| field.text(problems, "a name").map(str::to_owned));
        let count = root.count(problems, "count", 1, 1..=9);
        (name, count)
    });
    match all {
        Ok((name, count)) => format!("{} {count}", name.unwrap_or_default()),
        Err(errors) => errors.to_string(),
    }
}

#[test]
fn every_mistake_has_its_line_and_its_remedy() {
    let rows = [
        ("name = \"a\"\r\ncount = 0x2\r\n", "a 2"),
        (
            "count = 10\nnaem = 1\nother = 2\n",
            "line 1: count: 10 is out of range: expected a number from 1 to 9\nline 2: naem: unknown key: did you mean name?\nline 3: other: unknown key: expected one of name, count",
        ),
        (
            "name = 7\ncount = \"7\"",
            "line 1: name: found a number, expected a name\nline 2: count: found a string, expected a number from 1 to 9",
        ),
        (
            "name = a\nname = \"b\"",
            "line 1: invalid TOML: string values must be quoted, expected literal string (strings must be quoted: name = \"a\")\nline 2: name is defined twice: remove or rename one definition",
        ),
        ("[a]\nx = 1\n[a]\nx = 2\ny = 3", "line 3: [a] is defined twice: remove or rename one definition"),
    ];
    for (text, expected) in rows {
        assert_eq!(said(text), expected, "{text}");
    }
    assert_eq!(said(&"#".repeat(101)), "line 1: the file is 101 bytes long; the limit is 100");
}

#[test]
fn a_file_that_is_wrong_in_each_line_is_refused_in_a_short_text_and_time() {
    let (keys, broken) = ("key = 1\n", "= 1\n");
    let numbered: String = (0..25_000).map(|n| format!("k{n} = 1\n")).collect();
    for text in [numbered, keys.repeat(25_000), broken.repeat(25_000)] {
        let errors = read(&text, usize::MAX, |_, _| ()).unwrap_err();
        assert!(errors.0.len() <= 101, "{}", errors.0.len());
        assert!(errors.0.iter().all(|problem| problem.line > 0));
        let last = errors.to_string().lines().last().unwrap().to_owned();
        assert!(last.contains("more errors") || errors.0.len() < 101, "{last}");
    }
}

#[test]
fn long_names_and_deep_nesting_are_rejected_with_a_short_message() {
    let (long, key) = ("x".repeat(100_000), ["a"; 79].join("."));
    for (text, expected) in [
        (format!("{long} = 1"), "unknown key"),
        (format!("name = {long}"), "strings must be quoted"),
        (format!("name = [{}]", "= ".repeat(50_000)), "invalid TOML"),
        (format!("name = {}1{}", format!("{{ {key} = ").repeat(78), "}".repeat(78)), "nested more than 32"),
    ] {
        let said = read(&text, usize::MAX, |_, _| ()).unwrap_err().to_string();
        assert!(said.contains(expected) && said.len() < 1_100, "{said:.2000} should contain {expected:?}");
    }
}
