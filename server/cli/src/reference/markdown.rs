//! Turns help texts and doc comments into Markdown.

/// Joins the lines of `text`, shows flags as code, and escapes what Markdown would take for markup.
pub(super) fn paragraph(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let convert = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(plain_word).collect::<Vec<_>>().join(" "),
        _ => format!("`{part}`"),
    };
    text.split('`').enumerate().map(convert).collect()
}

fn plain_word(word: &str) -> String {
    let core = word.trim_start_matches('(').trim_end_matches([',', '.', ';', ':', ')', ']']);
    // An address would become a link, and a name such as `SWITCHBOARD_*` would start an emphasis.
    let is_code = core.starts_with("--") || core.contains("://") || core.contains("_*");
    match is_code {
        true => word.replacen(core, &format!("`{core}`"), 1),
        false => word.replace('<', "\\<"),
    }
}

/// Converts the paragraphs of a help text. Those with indented lines keep their layout.
pub(super) fn help_text(text: &str) -> String {
    let convert = |part: &str| match part.lines().any(|line| line.starts_with("  ")) {
        true => format!("\n```text\n{part}\n```\n"),
        false => format!("\n{}\n", paragraph(part)),
    };
    text.split("\n\n").filter(|part| !part.trim().is_empty()).map(convert).collect()
}

/// Returns a table, or nothing if there are no rows.
pub(super) fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |cells: &[String; N]| {
        format!("| {} |\n", cells.each_ref().map(|cell| cell.replace('|', "\\|")).join(" | "))
    };
    let body: String = rows.iter().map(line).collect();
    format!("\n| {} |\n|{}\n{body}", header.join(" | "), "---|".repeat(N))
}
