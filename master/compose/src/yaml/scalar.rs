//! Interprets an unquoted scalar in the same way as yaml.v3, the YAML library of the Docker CLI.
//!
//! Invariant: a value that Docker would print differently from how it is written (`0440` becomes 288, `1.10` becomes
//! 1.1) can be detected, so that the caller can warn instead of changing it silently.

use super::Scalar;

#[derive(Debug, Clone, PartialEq)]
pub enum ScalarValue {
    Null,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text,
}

impl Scalar {
    /// Returns whether the value is missing, `null` or `~`.
    pub fn is_null(&self) -> bool {
        self.meaning() == ScalarValue::Null
    }

    pub fn meaning(&self) -> ScalarValue {
        if !self.plain {
            return ScalarValue::Text;
        }
        match self.text.as_str() {
            "" | "~" | "null" | "Null" | "NULL" => ScalarValue::Null,
            "true" | "True" | "TRUE" => ScalarValue::Bool(true),
            "false" | "False" | "FALSE" => ScalarValue::Bool(false),
            ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => ScalarValue::Float(f64::INFINITY),
            "-.inf" | "-.Inf" | "-.INF" => ScalarValue::Float(f64::NEG_INFINITY),
            ".nan" | ".NaN" | ".NAN" => ScalarValue::Float(f64::NAN),
            text => number(text),
        }
    }

    /// Parses a boolean. Quoted values are accepted, because variables are always strings.
    pub fn flag(&self) -> Option<bool> {
        match self.text.to_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => None,
        }
    }

    /// Parses file permissions. `0440` is octal with or without quotes, because variables are always strings.
    pub fn mode(&self) -> Option<u32> {
        let value = match self.meaning() {
            ScalarValue::Integer(value) => u32::try_from(value).ok(),
            _ => u32::from_str_radix(self.text.trim_start_matches("0o"), 8).ok(),
        };
        value.filter(|value| *value <= 0o7777)
    }

    /// Returns the string that Docker converts the value to where a string is expected.
    pub fn as_docker_prints(&self) -> String {
        match self.meaning() {
            ScalarValue::Null | ScalarValue::Text => self.text.clone(),
            ScalarValue::Bool(value) => value.to_string(),
            ScalarValue::Integer(value) => value.to_string(),
            ScalarValue::Float(value) => print_float(value),
        }
    }
}

fn number(text: &str) -> ScalarValue {
    let starts_like_one = text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c));
    if !starts_like_one {
        return ScalarValue::Text;
    }
    let bare = text.replace('_', "");
    if let Some(value) = integer(&bare) {
        return ScalarValue::Integer(value);
    }
    if is_decimal_float(&bare)
        && let Ok(value) = bare.parse::<f64>()
        && value.is_finite()
    {
        return ScalarValue::Float(value);
    }
    ScalarValue::Text
}

/// Go's `strconv.ParseInt(text, 0, 64)`, and `ParseUint` beyond it: a leading zero means octal.
fn integer(text: &str) -> Option<i128> {
    let (negative, digits) = match text.as_bytes() {
        [b'-', ..] => (true, &text[1..]),
        [b'+', ..] => (false, &text[1..]),
        _ => (false, text),
    };
    let (digits, radix) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&digits[2..], 16),
        [b'0', b'o' | b'O', ..] => (&digits[2..], 8),
        [b'0', b'b' | b'B', ..] => (&digits[2..], 2),
        [b'0', _, ..] => (&digits[1..], 8),
        _ => (digits, 10),
    };
    if digits.starts_with(['+', '-']) {
        return None;
    }
    let value = i128::from_str_radix(digits, radix).ok()?;
    let value = if negative { -value } else { value };
    (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&value).then_some(value)
}

/// yaml.v3: `[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?`
fn is_decimal_float(text: &str) -> bool {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (unsigned, None),
    };
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let mantissa_fits = match mantissa.split_once('.') {
        Some(("", fraction)) => digits(fraction),
        Some((whole, fraction)) => digits(whole) && (fraction.is_empty() || digits(fraction)),
        None => digits(mantissa),
    };
    mantissa_fits && exponent.is_none_or(|part| digits(part.strip_prefix(['-', '+']).unwrap_or(part)))
}

/// Go's `%v` of a float64: shortest digits, an exponent below 1e-4 and from 1e21.
fn print_float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let size = value.abs();
    if size == 0.0 || (1e-4..1e21).contains(&size) {
        return value.to_string();
    }
    let text = format!("{value:e}");
    match text.split_once('e') {
        Some((mantissa, exponent)) => {
            let (sign, digits) = exponent.strip_prefix('-').map_or(('+', exponent), |digits| ('-', digits));
            format!("{mantissa}e{sign}{digits:0>2}")
        }
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(text: &str) -> Scalar {
        Scalar { text: text.to_owned(), plain: true }
    }

    #[test]
    fn scalar_types_match_docker() {
        for (text, meaning) in [
            ("", ScalarValue::Null),
            ("~", ScalarValue::Null),
            ("yes", ScalarValue::Text),
            ("on", ScalarValue::Text),
            ("true", ScalarValue::Bool(true)),
            ("0440", ScalarValue::Integer(288)),
            ("0o440", ScalarValue::Integer(288)),
            ("0x1F", ScalarValue::Integer(31)),
            ("1_000", ScalarValue::Integer(1000)),
            ("-7", ScalarValue::Integer(-7)),
            ("089", ScalarValue::Float(89.0)),
            ("1.10", ScalarValue::Float(1.1)),
            ("1e3", ScalarValue::Float(1000.0)),
            (".5", ScalarValue::Float(0.5)),
            ("22:22", ScalarValue::Text),
            ("1.2.3", ScalarValue::Text),
            ("+", ScalarValue::Text),
            ("-", ScalarValue::Text),
            (".", ScalarValue::Text),
            ("0x", ScalarValue::Text),
            ("18446744073709551615", ScalarValue::Integer(18_446_744_073_709_551_615)),
        ] {
            assert_eq!(plain(text).meaning(), meaning, "{text}");
        }
        let quoted = Scalar { text: "0440".to_owned(), plain: false };
        assert_eq!(quoted.meaning(), ScalarValue::Text);
    }

    #[test]
    fn scalar_formatting_matches_go() {
        for (text, printed) in [
            ("1.10", "1.1"),
            ("1e3", "1000"),
            ("1e21", "1e+21"),
            ("0.00001", "1e-05"),
            ("2.0", "2"),
            ("0440", "288"),
            ("TRUE", "true"),
            ("v1", "v1"),
        ] {
            assert_eq!(plain(text).as_docker_prints(), printed, "{text}");
        }
    }
}
