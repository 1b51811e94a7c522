//! Applies an operator to two values. Vectors are joined by their labels.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::metric::MetricLabels;

use super::{
    BinaryExpr, BinaryOp, Matching, Side,
    value::{EvalError, Evaluated, ExprValue, VectorElement, group},
};

pub(super) fn combine(binary: &BinaryExpr, left: ExprValue, right: ExprValue) -> Evaluated<ExprValue> {
    Ok(match (left, right) {
        (ExprValue::Scalar(left), ExprValue::Scalar(right)) => ExprValue::Scalar(
            calculate(binary.op, left, right).unwrap_or_else(|| flag(binary.op, left, right)),
        ),
        (ExprValue::Vector(elements), ExprValue::Scalar(right)) => ExprValue::Vector(
            elements.into_iter().filter_map(|one| with_number(binary, one, right, false)).collect(),
        ),
        (ExprValue::Scalar(left), ExprValue::Vector(elements)) => ExprValue::Vector(
            elements.into_iter().filter_map(|one| with_number(binary, one, left, true)).collect(),
        ),
        (ExprValue::Vector(left), ExprValue::Vector(right)) if binary.op.is_set() => {
            ExprValue::Vector(set(binary, left, right))
        }
        (ExprValue::Vector(left), ExprValue::Vector(right)) => ExprValue::Vector(join(binary, left, right)?),
    })
}

/// `None` for comparisons.
fn calculate(op: BinaryOp, left: f64, right: f64) -> Option<f64> {
    Some(match op {
        BinaryOp::Add => left + right,
        BinaryOp::Subtract => left - right,
        BinaryOp::Multiply => left * right,
        BinaryOp::Divide => left / right,
        BinaryOp::Modulo => left % right,
        BinaryOp::Power => left.powf(right),
        _ => return None,
    })
}

#[allow(clippy::float_cmp)] // Equality is what the user asked for.
fn holds(op: BinaryOp, left: f64, right: f64) -> bool {
    match op {
        BinaryOp::Equal => left == right,
        BinaryOp::NotEqual => left != right,
        BinaryOp::Less => left < right,
        BinaryOp::LessOrEqual => left <= right,
        BinaryOp::Greater => left > right,
        BinaryOp::GreaterOrEqual => left >= right,
        _ => false,
    }
}

fn flag(op: BinaryOp, left: f64, right: f64) -> f64 {
    f64::from(u8::from(holds(op, left, right)))
}

/// A comparison keeps the value or drops the element.
fn result(binary: &BinaryExpr, left: f64, right: f64, kept: f64) -> Option<f64> {
    if let Some(number) = calculate(binary.op, left, right) {
        return Some(number);
    }
    if binary.is_bool {
        return Some(flag(binary.op, left, right));
    }
    holds(binary.op, left, right).then_some(kept)
}

fn with_number(
    binary: &BinaryExpr,
    mut element: VectorElement,
    number: f64,
    is_left: bool,
) -> Option<VectorElement> {
    let kept = element.value;
    let (left, right) = if is_left { (number, kept) } else { (kept, number) };
    element.value = result(binary, left, right, kept)?;
    Some(element)
}

fn key(labels: &MetricLabels, matching: &Matching) -> MetricLabels {
    matching.on.as_ref().map_or_else(|| labels.clone(), |on| group(labels, on))
}

fn set(binary: &BinaryExpr, left: Vec<VectorElement>, right: Vec<VectorElement>) -> Vec<VectorElement> {
    let keys = |elements: &[VectorElement]| -> BTreeSet<MetricLabels> {
        elements.iter().map(|one| key(&one.labels, &binary.matching)).collect()
    };
    match binary.op {
        BinaryOp::Or => {
            let known = keys(&left);
            let others = right.into_iter().filter(|one| !known.contains(&key(&one.labels, &binary.matching)));
            left.into_iter().chain(others).collect()
        }
        op => {
            let known = keys(&right);
            let wanted = op == BinaryOp::And;
            let stays = |one: &VectorElement| known.contains(&key(&one.labels, &binary.matching)) == wanted;
            left.into_iter().filter(stays).collect()
        }
    }
}

fn join(
    binary: &BinaryExpr,
    left: Vec<VectorElement>,
    right: Vec<VectorElement>,
) -> Evaluated<Vec<VectorElement>> {
    let matching = &binary.matching;
    // Iterates over `many` and looks up the elements of `one`.
    let swapped = matching.many == Some(Side::Right);
    let (many, one) = if swapped { (right, left) } else { (left, right) };
    let (many_side, one_side) = if swapped { ("right", "left") } else { ("left", "right") };
    let ambiguous = |side, labels: &MetricLabels| EvalError::Ambiguous { side, labels: labels.to_string() };
    let mut known: BTreeMap<MetricLabels, VectorElement> = BTreeMap::new();
    for element in one {
        let key = key(&element.labels, matching);
        if known.contains_key(&key) {
            return Err(ambiguous(one_side, &key));
        }
        known.insert(key, element);
    }
    let (mut joined, mut used) = (Vec::new(), BTreeSet::new());
    for element in many {
        let key = key(&element.labels, matching);
        let Some(other) = known.get(&key) else { continue };
        if matching.many.is_none() && !used.insert(key.clone()) {
            return Err(ambiguous(many_side, &key));
        }
        let (left, right) = if swapped { (other.value, element.value) } else { (element.value, other.value) };
        if let Some(value) = result(binary, left, right, left) {
            joined.push(VectorElement {
                labels: joined_labels(binary, &element.labels, &other.labels, key),
                value,
            });
        }
    }
    Ok(joined)
}

/// The labels of the result, as in Prometheus: with `on` or `ignoring` the labels that were compared, with `group_left`
/// those of the "many" side.
fn joined_labels(
    binary: &BinaryExpr,
    many: &MetricLabels,
    one: &MetricLabels,
    key: MetricLabels,
) -> MetricLabels {
    let matching = &binary.matching;
    if matching.many.is_some() {
        let include = matching.include.iter().filter_map(|name| Some((name, one.get(name)?)));
        return include.fold(many.clone(), |labels, (name, value)| labels.with(name.as_str(), value));
    }
    key
}
