//! Parses quantities in Kubernetes' notation: `4`, `500m`, `1.5`, `16Gi`, `1e3`.

/// Returns the quantity in thousandths; `None` if it is invalid or larger than any machine.
pub(super) fn thousandths(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && part.is_empty() || part.contains('.') {
        return None;
    }
    let digits: u128 = format!("{whole}{part}").parse().ok()?;
    let places = u32::try_from(part.len()).ok().filter(|places| *places <= 12)?;
    let (factor, divisor): (u128, u128) = match unit {
        "" => (1_000, 1),
        "n" => (1, 1_000_000),
        "u" => (1, 1_000),
        "m" => (1, 1),
        "k" => (1_000_000, 1),
        "M" => (1_000_000_000, 1),
        "G" => (1_000_000_000_000, 1),
        "T" => (1_000_000_000_000_000, 1),
        "P" => (1_000_000_000_000_000_000, 1),
        "Ki" => (1_000 << 10, 1),
        "Mi" => (1_000 << 20, 1),
        "Gi" => (1_000 << 30, 1),
        "Ti" => (1_000 << 40, 1),
        "Pi" => (1_000 << 50, 1),
        _ => (1_000_u128.checked_mul(10_u128.checked_pow(exponent(unit)?)?)?, 1),
    };
    let amount = digits.checked_mul(factor)? / divisor / 10_u128.checked_pow(places)?;
    u64::try_from(amount).ok()
}

fn exponent(unit: &str) -> Option<u32> {
    let digits = unit.strip_prefix(['e', 'E'])?;
    digits.strip_prefix('+').unwrap_or(digits).parse().ok().filter(|exponent| *exponent <= 18)
}

#[cfg(test)]
mod tests {
    use super::thousandths;

    #[test]
    fn kubernetes_quantities_are_parsed_as_thousandths() {
        for (text, expected) in [
            ("4", Some(4_000)),
            ("500m", Some(500)),
            ("1.5", Some(1_500)),
            ("0.25", Some(250)),
            ("16Gi", Some(16_000 << 30)),
            ("1e3", Some(1_000_000)),
            ("2E+1", Some(20_000)),
            ("3k", Some(3_000_000)),
            ("100n", Some(0)),
            ("7910Ki", Some(7_910_000 << 10)),
            ("", None),
            (".", None),
            ("1.2.3", None),
            ("-1", None),
            ("4 cores", None),
            ("99999999999999999999", None),
            ("1e99", None),
        ] {
            assert_eq!(thousandths(text), expected, "{text}");
        }
    }
}
