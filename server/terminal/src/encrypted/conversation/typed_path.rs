//! Reads a path as people type it, and as terminals paste a file that is dropped on them.

use std::path::{Path, PathBuf, is_separator};

/// A path that exists as it is typed stays as it is.
pub(super) fn parse_path(typed: &str) -> PathBuf {
    match Path::new(typed).symlink_metadata() {
        Ok(_) => typed.into(),
        Err(_) => expand_home(&unquote(typed).unwrap_or(typed.into()), std::env::home_dir()),
    }
}

fn expand_home(path: &str, home: Option<PathBuf>) -> PathBuf {
    let below = path.strip_prefix('~').filter(|it| it.is_empty() || it.starts_with(is_separator));
    match (home, below) {
        (Some(home), Some(below)) => home.join(below.trim_start_matches(is_separator)),
        _ => path.into(),
    }
}

/// Removes quotes and backslashes as a shell does, but spaces need neither. `None` if a quote does
/// not end: then it is an apostrophe.
fn unquote(typed: &str) -> Option<String> {
    let mut path = String::new();
    let mut quote = None;
    let mut characters = typed.chars().peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if character == open => quote = None,
            // On Windows, a backslash separates directories.
            (None, '\\') if !is_separator('\\') => path.push(characters.next()?),
            (Some('"'), '\\') if !is_separator('\\') => {
                path.push(characters.next_if(|it| "\"\\$`".contains(*it)).unwrap_or('\\'));
            }
            _ => path.push(character),
        }
    }
    quote.is_none().then_some(path)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_backslashes_are_removed() {
        for (typed, path) in [
            ("/none/my notes.txt", "/none/my notes.txt"),
            ("'/none/my notes.txt'", "/none/my notes.txt"),
            (r#"/none/"a \"b\" \c""#, r#"/none/a "b" \c"#),
            (r"/none/my\ notes\ \(2\).txt", "/none/my notes (2).txt"),
            (r"'/none/Ann'\''s'", "/none/Ann's"),
            ("/none/Ann's", "/none/Ann's"),
        ] {
            assert_eq!(parse_path(typed), Path::new(path), "{typed}");
        }
    }

    #[test]
    fn only_a_tilde_that_is_a_whole_directory_is_the_home() {
        for (typed, path) in [("~", "/h"), ("~//a", "/h/a"), ("~a", "~a"), ("a/~/b", "a/~/b")] {
            assert_eq!(expand_home(typed, Some("/h".into())), Path::new(path), "{typed}");
        }
    }

    #[test]
    fn a_file_with_quotes_in_its_name_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rock 'n' roll");
        std::fs::write(&path, "").unwrap();
        assert_eq!(parse_path(path.to_str().unwrap()), path);
    }
}
