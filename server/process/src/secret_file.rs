//! The rule that all files of secrets share: they have no comments.
//!
//! A comment that is taken for a secret is easy to guess. A comment cannot be skipped either,
//! because another program that reads the same file would take it for the secret.

/// A line of a file of secrets looks like a comment. The message follows the name of the file, and
/// does not show the line, which may be a secret after all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has a comment in line {line}: remove it, because a secret must not begin with `# `")]
pub struct CommentInSecrets {
    /// The number of the line, from 1.
    pub line: usize,
}

/// Checks the text of a file of secrets. A secret such as `#a1` is no comment.
///
/// # Errors
/// When the first word of a line is `#`.
pub fn refuse_comments(text: &str) -> Result<(), CommentInSecrets> {
    match text.lines().position(|line| line.split_whitespace().next() == Some("#")) {
        Some(index) => Err(CommentInSecrets { line: index + 1 }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_found_by_its_first_word() {
        for text in ["a\n# b", "a\r\n#\r\n", "\n  # b\nc", "a\n#\tb"] {
            assert_eq!(refuse_comments(text), Err(CommentInSecrets { line: 2 }), "{text:?}");
        }
        for text in ["", "#a1", "a # b", "a\n##"] {
            assert_eq!(refuse_comments(text), Ok(()), "{text:?}");
        }
    }
}
