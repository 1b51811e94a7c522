//! Splits an expression into tokens with their positions.

use std::time::Duration;

use skein_common::metric::unquote;

use super::ParseError;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    Word(String),
    Number(f64),
    Duration(Duration),
    Text(String),
    /// An operator, a bracket or a comma.
    Symbol(&'static str),
    End,
}

/// A position for error messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExprPosition {
    line: usize,
    column: usize,
}

impl ExprPosition {
    pub(super) const START: Self = Self { line: 1, column: 1 };

    pub(super) fn error(self, reason: impl Into<String>) -> ParseError {
        ParseError { line: self.line, column: self.column, reason: reason.into() }
    }
}

/// Longer symbols come first.
const SYMBOLS: [&str; 22] = [
    "=~", "!~", "!=", "==", "<=", ">=", "(", ")", "{", "}", "[", "]", ",", "+", "-", "*", "/", "%", "^", "<",
    ">", "=",
];

/// Tokenizes a string. The last token is [`Token::End`].
pub(super) fn lex(text: &str) -> Result<Vec<(Token, ExprPosition)>, ParseError> {
    let mut reader = Reader { rest: text, at: ExprPosition::START };
    let mut tokens = Vec::new();
    loop {
        reader.skip();
        let at = reader.at;
        let token = reader.token()?;
        let is_end = token == Token::End;
        tokens.push((token, at));
        if is_end {
            return Ok(tokens);
        }
    }
}

struct Reader<'a> {
    rest: &'a str,
    at: ExprPosition,
}

impl<'a> Reader<'a> {
    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        for letter in taken.chars() {
            if letter == '\n' {
                self.at = ExprPosition { line: self.at.line + 1, column: 1 };
            } else {
                self.at.column += 1;
            }
        }
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, fits: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|letter| !fits(letter)).unwrap_or(self.rest.len());
        self.advance(end)
    }

    /// Skips spaces, and comments from `#` to the end of the line.
    fn skip(&mut self) {
        loop {
            self.take_while(char::is_whitespace);
            if !self.rest.starts_with('#') {
                return;
            }
            self.take_while(|letter| letter != '\n');
        }
    }

    fn token(&mut self) -> Result<Token, ParseError> {
        let Some(first) = self.rest.chars().next() else { return Ok(Token::End) };
        if first.is_ascii_alphabetic() || first == '_' || first == ':' {
            let word = self.take_while(|c| c.is_ascii_alphanumeric() || c == '_' || c == ':');
            return Ok(Token::Word(word.to_owned()));
        }
        if first.is_ascii_digit() || first == '.' {
            return self.number();
        }
        if first == '"' || first == '\'' {
            let (text, length) = unquote(self.rest).ok_or_else(|| self.at.error("unterminated string"))?;
            self.advance(length);
            return Ok(Token::Text(text));
        }
        if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| self.rest.starts_with(symbol)) {
            self.advance(symbol.len());
            return Ok(Token::Symbol(symbol));
        }
        Err(self.at.error(format!("unexpected character {first:?}")))
    }

    /// `5`, `0.5`, `1e9`, or a duration such as `5m` or `1h30m`.
    fn number(&mut self) -> Result<Token, ParseError> {
        let bytes = self.rest.as_bytes();
        let mut end = bytes.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            let digits = bytes.iter().skip(end + 1 + sign).take_while(|byte| byte.is_ascii_digit()).count();
            end += if digits > 0 { 1 + sign + digits } else { 0 };
        }
        let letter = bytes.get(end).is_some_and(|byte| byte.is_ascii_alphabetic());
        if letter {
            let end = bytes.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
            let text = self.rest.get(..end).unwrap_or_default();
            let found = duration(text).ok_or_else(|| {
                self.at.error(format!(
                    "{text:?} is neither a number nor a duration such as 30s, 5m, 1h30m or 1d"
                ))
            })?;
            self.advance(end);
            return Ok(Token::Duration(found));
        }
        let text = self.rest.get(..end).unwrap_or_default();
        let number = text.parse().map_err(|_| self.at.error(format!("{text:?} is not a number")))?;
        self.advance(end);
        Ok(Token::Number(number))
    }
}

/// Parses numbers with units as Prometheus does: each unit once, larger units first.
fn duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, u64); 7] = [
        ("y", 365 * 86_400_000),
        ("w", 7 * 86_400_000),
        ("d", 86_400_000),
        ("h", 3_600_000),
        ("m", 60_000),
        ("s", 1000),
        ("ms", 1),
    ];
    let (mut rest, mut total, mut units) = (text, 0u64, UNITS.as_slice());
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let number: u64 = rest.get(..digits)?.parse().ok()?;
        rest = rest.get(digits..)?;
        let letters = rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len());
        let at = units.iter().position(|(unit, _)| rest.get(..letters) == Some(*unit))?;
        total = total.checked_add(number.checked_mul(units.get(at)?.1)?)?;
        units = units.get(at + 1..)?;
        rest = rest.get(letters..)?;
    }
    Some(Duration::from_millis(total))
}
