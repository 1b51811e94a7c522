//! Parses tokens into a well-typed tree.

use std::time::Duration;

use skein_common::metric::{LabelMatcher, MatchOp, SeriesSelector};

use super::{
    AggregateOp, BinaryExpr, BinaryOp, ExprNode, Function, Grouping, MAX_DEPTH, MAX_EXPRESSION, MAX_PARTS,
    Matching, ParseError, Side, Type,
    lex::{ExprPosition, Token, lex},
};

const MAX_MATCHERS: usize = 32;
const BARE_RANGE: &str =
    "a range such as [5m] must be passed to a function such as rate(...) or avg_over_time(...)";
const KEYWORDS: [&str; 11] =
    ["and", "or", "unless", "by", "without", "on", "ignoring", "bool", "offset", "group_left", "group_right"];

pub(super) fn parse(text: &str) -> Result<ExprNode, ParseError> {
    if text.len() > MAX_EXPRESSION {
        let reason = format!("an expression may have at most {MAX_EXPRESSION} characters");
        return Err(ExprPosition::START.error(reason));
    }
    let mut parser = Parser { tokens: lex(text)?, at: 0, depth: 0, parts: 0 };
    let start = parser.here();
    let root = parser.expression(0)?;
    if *parser.peek() != Token::End {
        return Err(parser.unexpected("an operator or the end of the expression"));
    }
    if root.gives() == Type::Range {
        return Err(start.error(BARE_RANGE));
    }
    Ok(root)
}

struct Parser {
    tokens: Vec<(Token, ExprPosition)>,
    at: usize,
    depth: usize,
    parts: usize,
}

type Parsed<T> = Result<T, ParseError>;

impl Parser {
    fn peek(&self) -> &Token {
        self.tokens.get(self.at).map_or(&Token::End, |(token, _)| token)
    }

    fn here(&self) -> ExprPosition {
        self.tokens.get(self.at).or(self.tokens.last()).map_or(ExprPosition::START, |(_, at)| *at)
    }

    fn unexpected(&self, wanted: &str) -> ParseError {
        let found = match self.peek() {
            Token::Word(word) => format!("`{word}`"),
            Token::Number(number) => format!("{number}"),
            Token::Duration(_) => "a duration".to_owned(),
            Token::Text(text) => format!("{text:?}"),
            Token::Symbol(symbol) => format!("`{symbol}`"),
            Token::End => "the end of the expression".to_owned(),
        };
        self.here().error(format!("expected {wanted}, found {found}"))
    }

    fn takes(&mut self, symbol: &str) -> bool {
        let is_there = matches!(self.peek(), Token::Symbol(found) if *found == symbol);
        self.at += usize::from(is_there);
        is_there
    }

    fn expect(&mut self, symbol: &str) -> Parsed<()> {
        if self.takes(symbol) { Ok(()) } else { Err(self.unexpected(&format!("`{symbol}`"))) }
    }

    fn takes_word(&mut self, word: &str) -> bool {
        let is_there = matches!(self.peek(), Token::Word(found) if found.eq_ignore_ascii_case(word));
        self.at += usize::from(is_there);
        is_there
    }

    fn word(&mut self, wanted: &str) -> Parsed<String> {
        match self.peek() {
            Token::Word(word) => {
                let word = word.clone();
                self.at += 1;
                Ok(word)
            }
            _ => Err(self.unexpected(wanted)),
        }
    }

    /// Counts one more operator or selector.
    fn count(&mut self, at: ExprPosition) -> Parsed<()> {
        self.parts += 1;
        if self.parts <= MAX_PARTS {
            return Ok(());
        }
        Err(at.error(format!("an expression may have at most {MAX_PARTS} operators and selectors")))
    }

    /// Parses operators that bind more tightly than `weakest`.
    fn expression(&mut self, weakest: u8) -> Parsed<ExprNode> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(self.here().error(format!("nested more than {MAX_DEPTH} levels deep")));
        }
        let mut left_at = self.here();
        let mut left = self.unary()?;
        while let Some(op) = self.operator().filter(|op| op.precedence() > weakest) {
            let op_at = self.here();
            self.count(op_at)?;
            self.at += 1;
            let is_bool = self.takes_word("bool");
            let matching = self.matching(op)?;
            let right_at = self.here();
            // Only the power operator is right-associative.
            let bound = op.precedence() - u8::from(op == BinaryOp::Power);
            let right = self.expression(bound)?;
            let binary = BinaryExpr { op, left, right, is_bool, matching };
            check_binary(&binary, left_at, op_at, right_at)?;
            left = ExprNode::Binary(Box::new(binary));
            left_at = op_at;
        }
        self.depth -= 1;
        Ok(left)
    }

    fn operator(&self) -> Option<BinaryOp> {
        Some(match self.peek() {
            Token::Symbol(symbol) => match *symbol {
                "+" => BinaryOp::Add,
                "-" => BinaryOp::Subtract,
                "*" => BinaryOp::Multiply,
                "/" => BinaryOp::Divide,
                "%" => BinaryOp::Modulo,
                "^" => BinaryOp::Power,
                "==" => BinaryOp::Equal,
                "!=" => BinaryOp::NotEqual,
                "<" => BinaryOp::Less,
                "<=" => BinaryOp::LessOrEqual,
                ">" => BinaryOp::Greater,
                ">=" => BinaryOp::GreaterOrEqual,
                _ => return None,
            },
            Token::Word(word) => match word.to_ascii_lowercase().as_str() {
                "and" => BinaryOp::And,
                "or" => BinaryOp::Or,
                "unless" => BinaryOp::Unless,
                _ => return None,
            },
            _ => return None,
        })
    }

    fn matching(&mut self, op: BinaryOp) -> Parsed<Matching> {
        let mut matching = Matching::default();
        if self.takes_word("on") {
            matching.on = Some(Grouping::By(self.labels()?));
        } else if self.takes_word("ignoring") {
            matching.on = Some(Grouping::Without(self.labels()?));
        }
        let at = self.here();
        matching.many = if self.takes_word("group_left") {
            Some(Side::Left)
        } else if self.takes_word("group_right") {
            Some(Side::Right)
        } else {
            None
        };
        if matching.many.is_some() {
            if op.is_set() || matching.on.is_none() {
                return Err(at.error(
                    "group_left and group_right must follow on(...) or ignoring(...) in an arithmetic \
                         operation or a comparison",
                ));
            }
            if matches!(self.peek(), Token::Symbol("(")) {
                matching.include = self.labels()?;
            }
        }
        Ok(matching)
    }

    fn unary(&mut self) -> Parsed<ExprNode> {
        let at = self.here();
        if self.takes("+") {
            return self.unary_body(at);
        }
        if self.takes("-") {
            return Ok(match self.unary_body(at)? {
                ExprNode::Number(number) => ExprNode::Number(-number),
                body => ExprNode::Negate(Box::new(body)),
            });
        }
        self.primary()
    }

    /// A unary sign binds less tightly than the power operator, and more tightly than all others.
    fn unary_body(&mut self, at: ExprPosition) -> Parsed<ExprNode> {
        let body = self.expression(BinaryOp::Multiply.precedence())?;
        if body.gives() == Type::Range {
            return Err(at.error("a range vector cannot have a sign"));
        }
        Ok(body)
    }

    fn primary(&mut self) -> Parsed<ExprNode> {
        let at = self.here();
        match self.peek().clone() {
            Token::Number(number) => {
                self.at += 1;
                Ok(ExprNode::Number(number))
            }
            Token::Symbol("(") => {
                self.at += 1;
                let body = self.expression(0)?;
                self.expect(")")?;
                Ok(body)
            }
            Token::Symbol("{") => self.selection(String::new(), at),
            Token::Word(word) => {
                self.at += 1;
                self.named(word, at)
            }
            _ => Err(self.unexpected("a number, a name, a function or `(`")),
        }
    }

    fn named(&mut self, word: String, at: ExprPosition) -> Parsed<ExprNode> {
        if KEYWORDS.contains(&word.to_ascii_lowercase().as_str()) {
            return Err(at.error(format!("unexpected `{word}`")));
        }
        match word.to_ascii_lowercase().as_str() {
            "inf" => return Ok(ExprNode::Number(f64::INFINITY)),
            "nan" => return Ok(ExprNode::Number(f64::NAN)),
            _ => {}
        }
        let opens = matches!(self.peek(), Token::Symbol("("));
        let groups = matches!(self.peek(), Token::Word(next) if next == "by" || next == "without");
        if let Some(op) = aggregate(&word).filter(|_| opens || groups) {
            return self.aggregation(op);
        }
        if !opens {
            return self.selection(word, at);
        }
        let Some(function) = Function::named(&word) else {
            let known = Function::NAMES.join(", ");
            return Err(at.error(format!(
                "unknown function {word}; the supported functions are sum, avg, min, max, count, stddev, \
                 {known}"
            )));
        };
        self.call(function, &word, at)
    }

    fn aggregation(&mut self, op: AggregateOp) -> Parsed<ExprNode> {
        let before = self.grouping()?;
        self.expect("(")?;
        let at = self.here();
        let body = self.expression(0)?;
        if body.gives() != Type::Vector {
            return Err(at.error("expected an instant vector, such as a metric name"));
        }
        self.expect(")")?;
        let after = if before.is_none() { self.grouping()? } else { None };
        let grouping = before.or(after).unwrap_or(Grouping::By(Vec::new()));
        Ok(ExprNode::Aggregate { op, grouping, body: Box::new(body) })
    }

    fn grouping(&mut self) -> Parsed<Option<Grouping>> {
        if self.takes_word("by") {
            return self.labels().map(Grouping::By).map(Some);
        }
        if self.takes_word("without") {
            return self.labels().map(Grouping::Without).map(Some);
        }
        Ok(None)
    }

    /// Parses items with commas between them, and the closing bracket `end`.
    fn list<T>(&mut self, end: &str, mut item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = Vec::new();
        while !self.takes(end) {
            items.push(item(self)?);
            if !self.takes(",") && !matches!(self.peek(), Token::Symbol(next) if *next == end) {
                return Err(self.unexpected(&format!("`,` or `{end}`")));
            }
        }
        Ok(items)
    }

    fn labels(&mut self) -> Parsed<Vec<String>> {
        self.expect("(")?;
        self.list(")", |parser| parser.word("a label name"))
    }

    fn call(&mut self, function: Function, name: &str, at: ExprPosition) -> Parsed<ExprNode> {
        self.expect("(")?;
        let takes = function.takes();
        let mut types = takes.iter();
        let arguments = self.list(")", |parser| {
            let argument_at = parser.here();
            let argument = parser.expression(0)?;
            match types.next().filter(|wanted| **wanted != argument.gives()) {
                Some(wanted) => Err(argument_at.error(format!("{name} expects {} here", described(*wanted)))),
                None => Ok(argument),
            }
        })?;
        if arguments.len() != takes.len() {
            let (wanted, given) = (takes.len(), arguments.len());
            return Err(at.error(format!("{name} takes {wanted} argument(s), not {given}")));
        }
        Ok(ExprNode::Call { function, arguments })
    }

    fn selection(&mut self, name: String, at: ExprPosition) -> Parsed<ExprNode> {
        self.count(at)?;
        let matchers = if self.takes("{") { self.list("}", Self::matcher)? } else { Vec::new() };
        if name.is_empty() && matchers.is_empty() {
            return Err(at.error("{} would select every series: specify a metric name or a label"));
        }
        if matchers.len() > MAX_MATCHERS {
            return Err(at.error(format!("more than {MAX_MATCHERS} label matchers")));
        }
        let range = if self.takes("[") { Some(self.range()?) } else { None };
        let offset = if self.takes_word("offset") { self.duration()? } else { Duration::ZERO };
        Ok(ExprNode::Select { selector: SeriesSelector { name, matchers }, range, offset })
    }

    fn matcher(&mut self) -> Parsed<LabelMatcher> {
        let at = self.here();
        let label = self.word("a label name")?;
        let Some(op) = MatchOp::ALL.into_iter().find(|op| self.takes(op.name())) else {
            return Err(self.unexpected("one of = != =~ !~"));
        };
        let Token::Text(value) = self.peek().clone() else {
            return Err(self.unexpected("a quoted value"));
        };
        self.at += 1;
        LabelMatcher::new(label, op, value).map_err(|reason| at.error(reason))
    }

    fn range(&mut self) -> Parsed<Duration> {
        let at = self.here();
        let range = self.duration()?;
        if range.is_zero() {
            return Err(at.error("a range must be greater than zero"));
        }
        self.expect("]")?;
        Ok(range)
    }

    fn duration(&mut self) -> Parsed<Duration> {
        let Token::Duration(duration) = *self.peek() else {
            return Err(self.unexpected("a duration such as 5m"));
        };
        self.at += 1;
        Ok(duration)
    }
}

fn aggregate(word: &str) -> Option<AggregateOp> {
    Some(match word {
        "sum" => AggregateOp::Sum,
        "avg" => AggregateOp::Avg,
        "min" => AggregateOp::Min,
        "max" => AggregateOp::Max,
        "count" => AggregateOp::Count,
        "stddev" => AggregateOp::Stddev,
        _ => return None,
    })
}

const fn described(wanted: Type) -> &'static str {
    match wanted {
        Type::Scalar => "a number",
        Type::Vector => "an instant vector",
        Type::Range => "a range vector such as name[5m]",
    }
}

fn check_binary(
    binary: &BinaryExpr,
    left_at: ExprPosition,
    op_at: ExprPosition,
    right_at: ExprPosition,
) -> Parsed<()> {
    let (left, right) = (binary.left.gives(), binary.right.gives());
    for (side, at) in [(left, left_at), (right, right_at)] {
        if side == Type::Range {
            return Err(at.error(BARE_RANGE));
        }
    }
    let scalars = usize::from(left == Type::Scalar) + usize::from(right == Type::Scalar);
    if binary.op.is_set() && scalars > 0 {
        return Err(op_at.error(
            "and, or and unless require instant vectors, not numbers: convert a number with vector(), as \
             in vector(1)",
        ));
    }
    if binary.is_bool && !binary.op.is_comparison() {
        return Err(op_at.error("bool is allowed only after a comparison operator"));
    }
    if scalars == 2 && binary.op.is_comparison() && !binary.is_bool {
        return Err(op_at.error("a comparison of two numbers requires bool, as in 1 == bool 1"));
    }
    if scalars > 0 && binary.matching != Matching::default() {
        return Err(
            op_at.error("on(...) and ignoring(...) are allowed only between instant vectors, not numbers")
        );
    }
    Ok(())
}
