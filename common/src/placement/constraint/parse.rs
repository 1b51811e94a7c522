//! Parses a `Constraint`. Every error describes the valid input.

use std::{net::IpAddr, str::FromStr};

use super::{
    ComparisonOp, Constraint, ConstraintKey, ConstraintOperand, ConstraintPattern, ConstraintTest, MANAGER,
    NumberLiteral, ROLE_LABEL, parse_number,
};

const ROLE: &str = "node.role";
const LABELS: &str = "node.labels.";

/// Patterns are matched against short labels, so a longer one is a mistake.
const MAX_PATTERN: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseConstraintError {
    #[error(
        "{0:?} is not a valid constraint: use KEY == VALUE, or one of !=, in, notin, exists, !exists, \
         regex, <, <=, >, >= and version instead of =="
    )]
    Shape(String),
    #[error(
        "{0:?} is not a node property: use node.id, node.hostname, node.ip, node.role, \
         node.platform.os, node.platform.arch, node.pool or node.labels.NAME"
    )]
    Key(String),
    #[error("{0:?} is not a role: use node.role == manager or node.role == worker")]
    Role(String),
    #[error("{text:?} is not a valid regular expression: {reason}")]
    Regex { text: String, reason: String },
    #[error("{0:?} is not a number")]
    Number(String),
    #[error("{0:?} is not a version range such as >= 1.2, < 2")]
    Version(String),
    #[error("{0:?} is not a network such as 10.0.0.0/8")]
    Network(String),
    #[error("{0:?} is not a list such as (A, B)")]
    List(String),
}

impl FromStr for Constraint {
    type Err = ParseConstraintError;

    fn from_str(text: &str) -> Result<Self, ParseConstraintError> {
        let constraint = Self::parse_stored(text)?;
        if let ConstraintTest::Regex(ConstraintPattern(source)) = &constraint.test
            && let Err(error) = crate::pattern::compile(source)
        {
            return Err(ParseConstraintError::Regex { text: source.clone(), reason: error.to_string() });
        }
        Ok(constraint)
    }
}

impl Constraint {
    /// Does not compile a pattern, for which earlier releases had a higher limit.
    pub(super) fn parse_stored(text: &str) -> Result<Self, ParseConstraintError> {
        let shape = || ParseConstraintError::Shape(text.to_owned());
        let trimmed = text.trim();
        let end = trimmed.find(|c: char| c.is_whitespace() || "=!<>".contains(c)).ok_or_else(shape)?;
        let (key, rest) = trimmed.split_at(end);
        let (operator, operand) = split_operator(rest.trim_start()).ok_or_else(shape)?;
        if operand.is_empty() != matches!(operator, "exists" | "!exists") {
            return Err(shape());
        }
        if key.eq_ignore_ascii_case(ROLE) {
            return parse_role(operator, operand);
        }
        let key = parse_key(key)?;
        Ok(Self { test: parse_test(&key, operator, operand)?, key })
    }
}

/// Splits the operator from the operand and trims both.
fn split_operator(rest: &str) -> Option<(&str, &str)> {
    const SIGNS: [&str; 7] = ["==", "!exists", "!=", "<=", ">=", "<", ">"];
    const WORDS: [&str; 5] = ["in", "notin", "exists", "regex", "version"];
    for sign in SIGNS {
        if let Some(operand) = rest.strip_prefix(sign) {
            return Some((sign, operand.trim()));
        }
    }
    let end = rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len());
    let (word, operand) = rest.split_at(end);
    WORDS.contains(&word).then(|| (word, operand.trim()))
}

/// The role is stored as a label, so that masters of every version can read it.
fn parse_role(operator: &str, operand: &str) -> Result<Constraint, ParseConstraintError> {
    let is_manager = match operand.to_ascii_lowercase().as_str() {
        MANAGER => true,
        "worker" => false,
        _ => return Err(ParseConstraintError::Role(operand.to_owned())),
    };
    let manager = ConstraintOperand::Text(MANAGER.to_owned());
    let test = match (operator, is_manager) {
        ("==", true) | ("!=", false) => ConstraintTest::Equal(manager),
        ("==", false) | ("!=", true) => ConstraintTest::NotEqual(manager),
        _ => return Err(ParseConstraintError::Role(format!("{operator} {operand}"))),
    };
    Ok(Constraint { key: ConstraintKey::Label(ROLE_LABEL.to_owned()), test })
}

/// Parses a key. Letter case matters only in the names of labels.
fn parse_key(key: &str) -> Result<ConstraintKey, ParseConstraintError> {
    if let Some((prefix, label)) = key.split_at_checked(LABELS.len())
        && prefix.eq_ignore_ascii_case(LABELS)
        && !label.is_empty()
    {
        return Ok(ConstraintKey::Label(label.to_owned()));
    }
    Ok(match key.to_ascii_lowercase().as_str() {
        "node.id" => ConstraintKey::NodeId,
        "node.name" | "node.hostname" => ConstraintKey::NodeName,
        "node.address" | "node.ip" => ConstraintKey::NodeAddress,
        "node.platform.os" => ConstraintKey::PlatformOs,
        "node.platform.arch" => ConstraintKey::PlatformArch,
        "node.pool" => ConstraintKey::Pool,
        _ => return Err(ParseConstraintError::Key(key.to_owned())),
    })
}

fn parse_test(
    key: &ConstraintKey,
    operator: &str,
    operand: &str,
) -> Result<ConstraintTest, ParseConstraintError> {
    let compare = |comparison| {
        parse_number(operand)
            .map(|_| ConstraintTest::Compare(comparison, NumberLiteral(operand.to_owned())))
            .ok_or_else(|| ParseConstraintError::Number(operand.to_owned()))
    };
    match operator {
        "==" => parse_operand(key, operand).map(ConstraintTest::Equal),
        "!=" => parse_operand(key, operand).map(ConstraintTest::NotEqual),
        "in" => parse_list(key, operand).map(ConstraintTest::In),
        "notin" => parse_list(key, operand).map(ConstraintTest::NotIn),
        "exists" => Ok(ConstraintTest::Exists),
        "!exists" => Ok(ConstraintTest::NotExists),
        "regex" => parse_pattern(operand).map(ConstraintTest::Regex),
        "<" => compare(ComparisonOp::Less),
        "<=" => compare(ComparisonOp::LessOrEqual),
        ">" => compare(ComparisonOp::Greater),
        ">=" => compare(ComparisonOp::GreaterOrEqual),
        _ => operand
            .parse()
            .map(ConstraintTest::Version)
            .map_err(|()| ParseConstraintError::Version(operand.to_owned())),
    }
}

fn parse_operand(key: &ConstraintKey, text: &str) -> Result<ConstraintOperand, ParseConstraintError> {
    if *key != ConstraintKey::NodeAddress || !text.contains('/') {
        return Ok(ConstraintOperand::Text(text.to_owned()));
    }
    let refused = || ParseConstraintError::Network(text.to_owned());
    let (address, prefix) = text.split_once('/').ok_or_else(refused)?;
    let address: IpAddr = address.parse().map_err(|_| refused())?;
    let prefix: u8 = prefix.parse().map_err(|_| refused())?;
    let width = if address.is_ipv4() { 32 } else { 128 };
    if prefix > width { Err(refused()) } else { Ok(ConstraintOperand::Network { address, prefix }) }
}

fn parse_list(key: &ConstraintKey, text: &str) -> Result<Vec<ConstraintOperand>, ParseConstraintError> {
    let refused = || ParseConstraintError::List(text.to_owned());
    let inner = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).ok_or_else(refused)?;
    let items: Vec<_> = inner.split(',').map(str::trim).collect();
    if items.iter().any(|item| item.is_empty()) {
        return Err(refused());
    }
    items.into_iter().map(|item| parse_operand(key, item)).collect()
}

fn parse_pattern(text: &str) -> Result<ConstraintPattern, ParseConstraintError> {
    let refused = |reason: String| ParseConstraintError::Regex { text: text.to_owned(), reason };
    if text.len() > MAX_PATTERN {
        return Err(refused(format!("longer than {MAX_PATTERN} characters")));
    }
    Ok(ConstraintPattern(text.to_owned()))
}
