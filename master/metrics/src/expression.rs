//! The expression language for alert rules and queries: a subset of PromQL with the same semantics.
//!
//! Invariant: an expression that parses is well typed and can be evaluated, at a cost bounded by the series that it
//! reads. Any other input is rejected with a line and column. Subqueries, `@`, histograms, and formatting and sorting
//! functions are not supported.

mod combine;
mod eval;
mod lex;
mod over_time;
mod parse;
#[cfg(test)]
mod tests;
mod value;

use std::{fmt, str::FromStr, time::Duration};

use skein_common::metric::SeriesSelector;

pub use self::eval::SeriesSource;
pub use self::value::{EvalError, ExprValue, VectorElement};

/// Maximum number of characters in an expression.
pub const MAX_EXPRESSION: usize = 4096;
/// Maximum nesting of parentheses, functions and operators.
const MAX_DEPTH: usize = 64;
/// Maximum number of operators and selectors in an expression. `a + b + c` produces a tree as deep as it is long, and
/// traversing it uses stack space. Each selector is read separately.
const MAX_PARTS: usize = 128;

/// A parsed expression. It is displayed as the user wrote it.
#[derive(Debug, Clone, PartialEq)]
pub struct Expression {
    text: String,
    root: ExprNode,
}

/// Why a string is not a valid expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {reason}")]
pub struct ParseError {
    /// Counted from 1.
    pub line: usize,
    /// Counted from 1, in characters.
    pub column: usize,
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq)]
enum ExprNode {
    Number(f64),
    Select { selector: SeriesSelector, range: Option<Duration>, offset: Duration },
    Negate(Box<ExprNode>),
    Binary(Box<BinaryExpr>),
    Aggregate { op: AggregateOp, grouping: Grouping, body: Box<ExprNode> },
    Call { function: Function, arguments: Vec<ExprNode> },
}

#[derive(Debug, Clone, PartialEq)]
struct BinaryExpr {
    op: BinaryOp,
    left: ExprNode,
    right: ExprNode,
    /// The comparison returns 0 or 1 instead of filtering (`bool` in PromQL).
    is_bool: bool,
    matching: Matching,
}

/// How the elements of two vectors are matched.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Matching {
    /// `None` = by all labels.
    on: Option<Grouping>,
    /// The "many" side of a many-to-one match.
    many: Option<Side>,
    /// Labels that are copied from the "one" side.
    include: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Left,
    Right,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Grouping {
    By(Vec<String>),
    Without(Vec<String>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BinaryOp {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    And,
    Or,
    Unless,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AggregateOp {
    Sum,
    Avg,
    Min,
    Max,
    Count,
    Stddev,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Scalar,
    Vector,
    Range,
}

macro_rules! functions {
    ($($name:ident $variant:ident ($($argument:ident),*) -> $result:ident;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        enum Function { $($variant,)* }

        impl Function {
            fn named(name: &str) -> Option<Self> {
                match name { $(stringify!($name) => Some(Self::$variant),)* _ => None }
            }

            const fn takes(self) -> &'static [Type] {
                match self { $(Self::$variant => &[$(Type::$argument),*],)* }
            }

            const fn gives(self) -> Type {
                match self { $(Self::$variant => Type::$result,)* }
            }

            const NAMES: &[&str] = &[$(stringify!($name),)*];
        }
    };
}

functions! {
    abs Abs(Vector) -> Vector;
    absent Absent(Vector) -> Vector;
    absent_over_time AbsentOverTime(Range) -> Vector;
    avg_over_time AvgOverTime(Range) -> Vector;
    ceil Ceil(Vector) -> Vector;
    changes Changes(Range) -> Vector;
    clamp_max ClampMax(Vector, Scalar) -> Vector;
    clamp_min ClampMin(Vector, Scalar) -> Vector;
    count_over_time CountOverTime(Range) -> Vector;
    delta Delta(Range) -> Vector;
    deriv Deriv(Range) -> Vector;
    floor Floor(Vector) -> Vector;
    increase Increase(Range) -> Vector;
    last_over_time LastOverTime(Range) -> Vector;
    max_over_time MaxOverTime(Range) -> Vector;
    min_over_time MinOverTime(Range) -> Vector;
    predict_linear PredictLinear(Range, Scalar) -> Vector;
    quantile_over_time QuantileOverTime(Scalar, Range) -> Vector;
    rate Rate(Range) -> Vector;
    resets Resets(Range) -> Vector;
    round Round(Vector) -> Vector;
    scalar Scalar(Vector) -> Scalar;
    sqrt Sqrt(Vector) -> Vector;
    stddev_over_time StddevOverTime(Range) -> Vector;
    sum_over_time SumOverTime(Range) -> Vector;
    time Time() -> Scalar;
    timestamp Timestamp(Vector) -> Vector;
    vector Vector(Scalar) -> Vector;
}

impl BinaryOp {
    const fn is_comparison(self) -> bool {
        use BinaryOp::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        matches!(self, Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual)
    }

    const fn is_set(self) -> bool {
        matches!(self, Self::And | Self::Or | Self::Unless)
    }

    /// The operator's precedence. Higher values bind more tightly.
    const fn precedence(self) -> u8 {
        match self {
            Self::Or => 1,
            Self::And | Self::Unless => 2,
            Self::Equal
            | Self::NotEqual
            | Self::Less
            | Self::LessOrEqual
            | Self::Greater
            | Self::GreaterOrEqual => 3,
            Self::Add | Self::Subtract => 4,
            Self::Multiply | Self::Divide | Self::Modulo => 5,
            Self::Power => 6,
        }
    }
}

impl ExprNode {
    fn gives(&self) -> Type {
        match self {
            Self::Number(_) => Type::Scalar,
            Self::Select { range, .. } => range.map_or(Type::Vector, |_| Type::Range),
            Self::Negate(body) => body.gives(),
            Self::Binary(binary) => match (binary.left.gives(), binary.right.gives()) {
                (Type::Scalar, Type::Scalar) => Type::Scalar,
                _ => Type::Vector,
            },
            Self::Aggregate { .. } => Type::Vector,
            Self::Call { function, .. } => function.gives(),
        }
    }

    /// Whether the expression can be true because data is missing.
    fn asks_absence(&self) -> bool {
        match self {
            Self::Number(_) | Self::Select { .. } => false,
            Self::Negate(body) | Self::Aggregate { body, .. } => body.asks_absence(),
            Self::Binary(binary) => {
                let BinaryExpr { op, left, right, .. } = binary.as_ref();
                let is_small = match op {
                    BinaryOp::Unless => true,
                    BinaryOp::Less | BinaryOp::LessOrEqual => left.is_counted(),
                    BinaryOp::Greater | BinaryOp::GreaterOrEqual => right.is_counted(),
                    BinaryOp::Equal | BinaryOp::NotEqual => left.is_counted() || right.is_counted(),
                    _ => false,
                };
                is_small || left.asks_absence() || right.asks_absence()
            }
            Self::Call { function: Function::Absent | Function::AbsentOverTime, .. } => true,
            Self::Call { arguments, .. } => arguments.iter().any(Self::asks_absence),
        }
    }

    /// Whether the value is lower while data is missing.
    fn is_counted(&self) -> bool {
        use Function::{Changes, CountOverTime, Increase, Resets, SumOverTime};
        match self {
            Self::Number(_) | Self::Select { .. } => false,
            Self::Aggregate { op: AggregateOp::Sum | AggregateOp::Count, .. }
            | Self::Call { function: Changes | CountOverTime | Increase | Resets | SumOverTime, .. } => true,
            Self::Negate(body) | Self::Aggregate { body, .. } => body.is_counted(),
            Self::Binary(binary) => binary.left.is_counted() || binary.right.is_counted(),
            Self::Call { arguments, .. } => arguments.iter().any(Self::is_counted),
        }
    }

    /// Every selector with its range and offset. If `is_needed` is set, skips selectors that are tested for absence.
    fn selectors(&self, is_needed: bool) -> Vec<(&SeriesSelector, Option<Duration>, Duration)> {
        match self {
            Self::Number(_) => Vec::new(),
            Self::Select { selector, range, offset } => vec![(selector, *range, *offset)],
            Self::Negate(body) | Self::Aggregate { body, .. } => body.selectors(is_needed),
            Self::Binary(binary) => {
                [binary.left.selectors(is_needed), binary.right.selectors(is_needed)].concat()
            }
            Self::Call { function: Function::Absent | Function::AbsentOverTime, .. } if is_needed => {
                Vec::new()
            }
            Self::Call { arguments, .. } => {
                arguments.iter().flat_map(|node| node.selectors(is_needed)).collect()
            }
        }
    }

    fn selections(&self, is_needed: bool) -> Vec<(&SeriesSelector, Duration)> {
        let selectors = self.selectors(is_needed).into_iter();
        selectors.map(|(selector, range, offset)| (selector, range.unwrap_or_default() + offset)).collect()
    }
}

impl Expression {
    /// The selectors that need data, and how far back each one reads. Selectors that are tested for absence are
    /// omitted.
    #[must_use]
    pub fn selections(&self) -> Vec<(&SeriesSelector, Duration)> {
        self.root.selections(true)
    }

    /// All selectors, including those that are tested for absence.
    #[must_use]
    pub fn reads(&self) -> Vec<(&SeriesSelector, Duration)> {
        self.root.selections(false)
    }

    /// Whether the expression can be true because data is missing, as with `absent`, `unless` and `count(…) < 3`.
    #[must_use]
    pub fn asks_absence(&self) -> bool {
        self.root.asks_absence()
    }

    /// The shortest window of a range selector, or `Duration::MAX` if there is none.
    #[must_use]
    pub fn shortest_window(&self) -> Duration {
        self.root
            .selectors(false)
            .into_iter()
            .filter_map(|(_, range, _)| range)
            .min()
            .unwrap_or(Duration::MAX)
    }

    #[must_use]
    pub fn longest_offset(&self) -> Duration {
        self.root.selectors(false).into_iter().map(|(_, _, offset)| offset).max().unwrap_or_default()
    }

    /// How far the expression looks back.
    #[must_use]
    pub fn looks_back(&self) -> Duration {
        self.selections().into_iter().map(|(_, back)| back).max().unwrap_or_default()
    }

    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Expression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for Expression {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Ok(Self { text: text.to_owned(), root: parse::parse(text)? })
    }
}
