//! Placement constraints in Compose syntax, such as `node.labels.zone == a`, with additional operators.
//!
//! Invariant: a `Constraint` is always well-formed, because it can only be created by parsing. Patterns, numbers,
//! versions and networks are parsed once. As in Swarm, comparisons are case-insensitive.

mod architecture;
mod parse;
mod version;

use std::{collections::BTreeMap, fmt, net::IpAddr};

pub use self::{
    parse::ParseConstraintError,
    version::{Version, VersionRange},
};

/// The label that holds the name of a node's pool (`node.pool`).
pub const POOL_LABEL: &str = "io.skein.pool";
/// The label that determines whether a node is a manager in Swarm's sense (`node.role`). Every value except [`MANAGER`]
/// means worker.
pub const ROLE_LABEL: &str = "role";
/// The leader sets this role on nodes that run a master. Users can set it on any node.
pub const MANAGER: &str = "manager";

/// A constraint: a key and a test, such as `node.platform.arch != arm64`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Constraint {
    pub key: ConstraintKey,
    pub test: ConstraintTest,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConstraintKey {
    NodeId,
    /// Also spelled `node.hostname`, as Compose files do.
    NodeName,
    /// Also spelled `node.ip`. Compared with networks (`10.0.0.0/8`) and with addresses.
    NodeAddress,
    PlatformOs,
    PlatformArch,
    /// The label [`POOL_LABEL`].
    Pool,
    Label(String),
}

/// The condition that the value must meet.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ConstraintTest {
    Equal(ConstraintOperand),
    NotEqual(ConstraintOperand),
    In(Vec<ConstraintOperand>),
    NotIn(Vec<ConstraintOperand>),
    Exists,
    NotExists,
    /// Matches anywhere in the value unless it is anchored.
    Regex(ConstraintPattern),
    Compare(ComparisonOp, NumberLiteral),
    Version(VersionRange),
}

/// A string, or a network if the key is an address.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ConstraintOperand {
    Text(String),
    Network { address: IpAddr, prefix: u8 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ComparisonOp {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A regular expression.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ConstraintPattern(String);

/// A decimal number as the user wrote it. Two numbers are equal if their strings are equal.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NumberLiteral(String);

/// The properties of a node that constraints can test.
#[derive(Debug, Clone, Copy)]
pub struct ConstraintSubject<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub address: &'a str,
    pub os: &'a str,
    pub arch: &'a str,
    /// Labels set through the API. They override the agent's labels.
    pub labels: &'a BTreeMap<String, String>,
    /// Labels from the agent's settings.
    pub agent_labels: &'a BTreeMap<String, String>,
}

impl<'a> ConstraintSubject<'a> {
    fn label(&self, name: &str) -> Option<&'a str> {
        self.labels.get(name).or_else(|| self.agent_labels.get(name)).map(String::as_str)
    }

    fn value(&self, key: &ConstraintKey) -> Option<&'a str> {
        match key {
            ConstraintKey::NodeId => Some(self.id),
            ConstraintKey::NodeName => Some(self.name),
            ConstraintKey::NodeAddress => Some(self.address),
            ConstraintKey::PlatformOs => Some(self.os),
            ConstraintKey::PlatformArch => Some(self.arch),
            ConstraintKey::Pool => self.label(POOL_LABEL),
            ConstraintKey::Label(name) => self.label(name),
        }
    }
}

impl Constraint {
    /// Whether the node meets the constraint. As in Swarm, a missing label equals no value. It is also in no list,
    /// matches no pattern, and fails every comparison.
    #[must_use]
    pub fn holds(&self, node: ConstraintSubject<'_>) -> bool {
        let actual = node.value(&self.key);
        let is = |operand: &ConstraintOperand| actual.is_some_and(|actual| operand.is(actual, &self.key));
        match &self.test {
            ConstraintTest::Equal(operand) => is(operand),
            ConstraintTest::NotEqual(operand) => !is(operand),
            ConstraintTest::In(operands) => operands.iter().any(is),
            ConstraintTest::NotIn(operands) => !operands.iter().any(is),
            ConstraintTest::Exists => actual.is_some(),
            ConstraintTest::NotExists => actual.is_none(),
            ConstraintTest::Regex(pattern) => {
                actual.is_some_and(|actual| crate::pattern::is_match(&pattern.0, actual))
            }
            ConstraintTest::Compare(comparison, number) => {
                actual.and_then(parse_number).is_some_and(|actual| comparison.holds(actual, number.value()))
            }
            ConstraintTest::Version(range) => {
                actual.and_then(|text| text.parse().ok()).is_some_and(|version| range.contains(&version))
            }
        }
    }
}

impl ConstraintOperand {
    fn is(&self, actual: &str, key: &ConstraintKey) -> bool {
        match self {
            Self::Text(text) if *key == ConstraintKey::PlatformArch => architecture::is_same(text, actual),
            Self::Text(text) => is_same_text(text, actual),
            Self::Network { address, prefix } => {
                let network = ipnet::IpNet::new(*address, *prefix);
                actual
                    .parse::<IpAddr>()
                    .is_ok_and(|actual| network.is_ok_and(|network| network.contains(&actual)))
            }
        }
    }
}

/// Compares without regard to letter case.
fn is_same_text(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
        || !(one.is_ascii() && other.is_ascii()) && one.to_lowercase() == other.to_lowercase()
}

fn parse_number(text: &str) -> Option<f64> {
    text.trim().parse().ok().filter(|number: &f64| number.is_finite())
}

impl NumberLiteral {
    fn value(&self) -> f64 {
        parse_number(&self.0).unwrap_or(f64::NAN)
    }
}

impl ComparisonOp {
    fn holds(self, left: f64, right: f64) -> bool {
        match self {
            Self::Less => left < right,
            Self::LessOrEqual => left <= right,
            Self::Greater => left > right,
            Self::GreaterOrEqual => left >= right,
        }
    }
}

impl fmt::Display for ConstraintKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeId => f.write_str("node.id"),
            Self::NodeName => f.write_str("node.name"),
            Self::NodeAddress => f.write_str("node.address"),
            Self::PlatformOs => f.write_str("node.platform.os"),
            Self::PlatformArch => f.write_str("node.platform.arch"),
            Self::Pool => f.write_str("node.pool"),
            Self::Label(name) => write!(f, "node.labels.{name}"),
        }
    }
}

impl fmt::Display for ConstraintOperand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Network { address, prefix } => write!(f, "{address}/{prefix}"),
        }
    }
}

named!(ComparisonOp { Less: "<", LessOrEqual: "<=", Greater: ">", GreaterOrEqual: ">=" });

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |operands: &[ConstraintOperand]| {
            let operands: Vec<_> = operands.iter().map(ToString::to_string).collect();
            format!("({})", operands.join(", "))
        };
        write!(f, "{} ", self.key)?;
        match &self.test {
            ConstraintTest::Equal(operand) => write!(f, "== {operand}"),
            ConstraintTest::NotEqual(operand) => write!(f, "!= {operand}"),
            ConstraintTest::In(operands) => write!(f, "in {}", list(operands)),
            ConstraintTest::NotIn(operands) => write!(f, "notin {}", list(operands)),
            ConstraintTest::Exists => f.write_str("exists"),
            ConstraintTest::NotExists => f.write_str("!exists"),
            ConstraintTest::Regex(pattern) => write!(f, "regex {}", pattern.0),
            ConstraintTest::Compare(comparison, number) => write!(f, "{comparison} {}", number.0),
            ConstraintTest::Version(range) => write!(f, "version {range}"),
        }
    }
}

stored_as_text!(Constraint, Constraint::parse_stored);

#[cfg(test)]
mod tests;
