//! Replaces `${VARIABLE}` in values as Compose does.
//!
//! Supported: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME-default}`, `${NAME:?error}`, `${NAME?error}`,
//! `${NAME:+instead}`, `${NAME+instead}`, and `$$` for a dollar sign. Defaults may be nested.
//!
//! Invariant: every value that `docker stack deploy` accepts is accepted. In a default only `${` starts a variable, so
//! that a password hash can be a default.

use std::{collections::BTreeSet, iter::Peekable, str::Chars};

/// Maximum nesting of `${A:-${B:-...}}`.
const MAX_NESTING: usize = 8;

/// A value with its variables replaced.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SubstitutedText {
    pub text: String,
    /// Variables that are unset and have no default. They were replaced with an empty string.
    pub unset: BTreeSet<String>,
    /// Whether a `$` that starts no variable was removed.
    pub has_lost_dollar: bool,
    /// Variables without braces before a `-` or `?`, which Docker interprets as the start of a default.
    pub unclear: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubstituteError {
    #[error("the $ does not start a variable such as ${{NAME}}: write $$ for a dollar sign")]
    Dollar,
    #[error("the ${{ has no closing }}: write $$ for a dollar sign")]
    Unclosed,
    #[error("{0:?} is not a valid variable name: use letters, digits and _, and do not start with a digit")]
    Name(String),
    #[error("${{{name} is followed by {found:?}: expected }}, or a default such as ${{{name}:-value}}")]
    Operator { name: String, found: char },
    #[error("the variable {name} must be set: {message}")]
    Required { name: String, message: String },
    #[error("variable defaults are nested more than {MAX_NESTING} levels deep")]
    Nesting,
}

/// With `is_project`, a stray `$` is kept and `$NAME` also works in a default, as in `docker compose`.
///
/// # Errors
/// When a variable is malformed, or a required one is not set.
pub fn substitute(
    template: &str,
    is_project: bool,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<SubstitutedText, SubstituteError> {
    let read = |pairs_braces| {
        let mut reader = SubstitutionParser {
            rest: template.chars().peekable(),
            lookup,
            is_project,
            pairs_braces,
            done: SubstitutedText::default(),
            ends_lost: false,
        };
        let text = reader.text(0, true)?;
        // Docker reports a stray $ only if no variable follows it in the same string.
        if reader.ends_lost {
            Err(SubstituteError::Dollar)
        } else {
            Ok(SubstitutedText { text, ..reader.done })
        }
    };
    match read(is_project) {
        // A default may have a single opening brace, as in a password.
        Err(SubstituteError::Unclosed) if is_project => read(false),
        result => result,
    }
}

struct SubstitutionParser<'a> {
    rest: Peekable<Chars<'a>>,
    lookup: &'a dyn Fn(&str) -> Option<String>,
    is_project: bool,
    /// Whether a default may contain pairs of braces, as in JSON.
    pairs_braces: bool,
    done: SubstitutedText,
    /// Whether no variable has followed the last stray `$` yet.
    ends_lost: bool,
}

impl SubstitutionParser<'_> {
    /// Reads up to the end, or up to the brace that closes a default. In a branch that is not used (`live` is false) no
    /// variable is looked up.
    fn text(&mut self, depth: usize, live: bool) -> Result<String, SubstituteError> {
        if depth > MAX_NESTING {
            return Err(SubstituteError::Nesting);
        }
        let (mut text, mut open) = (String::new(), 0_usize);
        loop {
            match self.rest.peek().copied() {
                None if depth > 0 => return Err(SubstituteError::Unclosed),
                None => return Ok(text),
                Some('}') if depth > 0 && open == 0 => return Ok(text),
                Some('$') => {
                    self.rest.next();
                    self.dollar(&mut text, depth, live)?;
                }
                Some(other) => {
                    self.rest.next();
                    open = match other {
                        '{' if self.pairs_braces => open + 1,
                        '}' => open.saturating_sub(1),
                        _ => open,
                    };
                    text.push(other);
                }
            }
        }
    }

    fn dollar(&mut self, text: &mut String, depth: usize, live: bool) -> Result<(), SubstituteError> {
        match self.rest.peek().copied() {
            Some('$') => {
                self.rest.next();
                text.push('$');
            }
            Some('{') => {
                self.rest.next();
                text.push_str(&self.braced(depth, live)?);
                self.ends_lost = false;
            }
            _ if depth > 0 && !self.is_project => text.push('$'),
            Some(first) if first == '_' || first.is_ascii_alphabetic() => {
                let name = self.name();
                text.push_str(&self.value(&name, live));
                self.ends_lost = false;
                let next: String = self.rest.clone().take(2).collect();
                if !self.is_project && (next.starts_with(['-', '?']) || [":-", ":?"].contains(&next.as_str()))
                {
                    self.done.unclear.insert(name);
                }
            }
            _ if self.is_project => text.push('$'),
            _ => {
                self.done.has_lost_dollar = true;
                self.ends_lost = true;
            }
        }
        Ok(())
    }

    fn name(&mut self) -> String {
        let mut name = String::new();
        while let Some(next) = self.rest.next_if(|c| *c == '_' || c.is_ascii_alphanumeric()) {
            name.push(next);
        }
        name
    }

    fn value(&mut self, name: &str, live: bool) -> String {
        let value = if live { (self.lookup)(name) } else { None };
        if live && value.is_none() {
            self.done.unset.insert(name.to_owned());
        }
        value.unwrap_or_default()
    }

    fn braced(&mut self, depth: usize, live: bool) -> Result<String, SubstituteError> {
        let name = self.name();
        if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
            let shown: String = self.rest.by_ref().take_while(|c| *c != '}').take(40).collect();
            return Err(SubstituteError::Name(format!("{name}{shown}")));
        }
        let empty_counts = self.rest.next_if_eq(&':').is_some();
        let operator = self.rest.next().ok_or(SubstituteError::Unclosed)?;
        let (operator, empty_counts) = match operator {
            '}' if !empty_counts => return Ok(self.value(&name, live)),
            '-' | '?' | '+' => (operator, empty_counts),
            found => return Err(SubstituteError::Operator { name, found }),
        };
        let value = (self.lookup)(&name).filter(|value| !(empty_counts && value.is_empty()));
        let takes_word = if operator == '+' { value.is_some() } else { value.is_none() };
        let word = self.text(depth + 1, live && takes_word)?;
        self.rest.next();
        match (operator, value) {
            ('?', None) if live => {
                let message = if word.is_empty() { "it has no value".to_owned() } else { word };
                Err(SubstituteError::Required { name, message })
            }
            ('+', None) => Ok(String::new()),
            ('-', Some(value)) | ('?', Some(value)) => Ok(value),
            _ => Ok(word),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(name: &str) -> Option<String> {
        match name {
            "SET" => Some("value".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        }
    }

    #[test]
    fn substitutes_as_compose_does() {
        for (template, text) in [
            ("plain", "plain"),
            ("$SET", "value"),
            ("${SET}", "value"),
            ("a${SET}b$SET.c", "avalueb$SET.c".replace("$SET", "value").as_str()),
            ("$$SET", "$SET"),
            ("$$$SET", "$value"),
            ("${SET:-x}", "value"),
            ("${EMPTY:-x}", "x"),
            ("${EMPTY-x}", ""),
            ("${NONE-x}", "x"),
            ("${NONE:-}", ""),
            ("${NONE:-a b:c}", "a b:c"),
            ("${NONE:-${SET}}", "value"),
            ("${NONE:-${OTHER:-deep}}", "deep"),
            ("${SET:?must}", "value"),
            ("${EMPTY?must}", ""),
            ("${SET:+instead}", "instead"),
            ("${EMPTY:+instead}", ""),
            ("${EMPTY+instead}", "instead"),
            ("${NONE}", ""),
            ("{SET}", "{SET}"),
            ("${NONE:-$2y$05$abc.d}", "$2y$05$abc.d"),
            ("${NONE:-$apr1$abc$def}", "$apr1$abc$def"),
            ("${NONE:-$$2y}", "$2y"),
            ("${NONE:-5$}", "5$"),
            ("[ $? = 2 ] || $SET", "[ ? = 2 ] || value"),
            ("}", "}"),
        ] {
            assert_eq!(
                substitute(template, false, &lookup).map(|done| done.text).as_deref(),
                Ok(text),
                "{template}"
            );
        }
    }

    #[test]
    fn a_default_of_a_project_may_contain_braces() {
        for (template, text) in
            [("${SET:-{a}}", "value"), ("${NONE:-a{b}", "a{b"), ("${SET:-{} $SET", "value value")]
        {
            assert_eq!(substitute(template, true, &lookup).map(|done| done.text).as_deref(), Ok(text));
        }
    }

    #[test]
    fn invalid_substitutions_are_reported() {
        for (template, error) in [
            ("cost: 5$", "write $$ for a dollar sign"),
            ("$5", "write $$ for a dollar sign"),
            ("$SET costs 5$", "write $$ for a dollar sign"),
            ("${SET", "no closing }"),
            ("${SET:-x", "no closing }"),
            ("${}", "not a valid variable name"),
            ("${1A}", "not a valid variable name"),
            ("${SET!x}", "${SET is followed by '!'"),
            ("${NONE:?give me}", "NONE must be set: give me"),
            ("${EMPTY:?}", "EMPTY must be set: it has no value"),
        ] {
            let found = substitute(template, false, &lookup).expect_err(template).to_string();
            assert!(found.contains(error), "{template}: {found}");
        }
        let deep = "${A:-".repeat(20) + &"}".repeat(20);
        assert_eq!(substitute(&deep, false, &lookup), Err(SubstituteError::Nesting));
    }

    #[test]
    fn unset_variables_are_collected() {
        let done =
            substitute("$NONE ${OTHER} ${NONE} ${SET:+${UNSEEN}} ${SET:-${HIDDEN}}", false, &lookup).unwrap();
        let unset: Vec<&str> = done.unset.iter().map(String::as_str).collect();
        assert_eq!(unset, ["NONE", "OTHER", "UNSEEN"]);
    }

    #[test]
    fn detects_syntax_that_docker_interprets_differently() {
        for (template, unclear, has_lost_dollar) in [
            ("nginx:$SET-alpine", Some("SET"), false),
            ("$SET:-x", Some("SET"), false),
            ("${SET}-alpine $SET:80 $SET", None, false),
            ("$? $SET", None, true),
        ] {
            let done = substitute(template, false, &lookup).unwrap();
            assert_eq!(done.unclear.first().map(String::as_str), unclear, "{template}");
            assert_eq!(done.has_lost_dollar, has_lost_dollar, "{template}");
        }
    }
}
