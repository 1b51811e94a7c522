//! The active rules: the default rules and the user's, parsed and ready for evaluation.

use std::sync::Arc;

use skein_common::{
    Violations,
    alert::{AlertConfig, AlertRouteSpec, AlertRule},
    metric::{SeriesSelector, catalogue::MASTERS},
};

use super::{NO_LEADER, default_rules::default_rules, matcher_mistake, template};
use crate::{expression::Expression, series::SeriesLimits};

/// A rule that can be evaluated.
#[derive(Debug, Clone, PartialEq)]
pub struct Rule {
    pub spec: Arc<AlertRule>,
    pub expression: Expression,
    pub is_default: bool,
}

impl Rule {
    /// Why a part of the expression never has data on a leader. Earlier releases accepted such rules, so this is
    /// reported instead of rejected.
    #[must_use]
    pub fn unreadable_data(&self) -> Option<String> {
        let is_recorded =
            |selector: &SeriesSelector| MASTERS.iter().any(|one| selector.selects_name(one.name));
        if let Some((unknown, _)) = self.expression.reads().into_iter().find(|(one, _)| !is_recorded(one)) {
            return Some(format!("{unknown} is not a metric that rules can read: see skein metrics ls"));
        }
        (self.expression.longest_offset() >= SeriesLimits::default().keep)
            .then(|| "rules can read only the last hour: use an offset below 1h".to_owned())
    }
}

/// All active rules, with the default rules first.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RuleSet {
    pub rules: Vec<Rule>,
}

impl RuleSet {
    /// A user's rule replaces the default rule of the same name.
    #[must_use]
    pub fn of(config: &AlertConfig) -> Self {
        let is_off = |rule: &AlertRule| {
            config.disabled.iter().any(|name| name == "*" || *name == rule.name)
                || config.rules.iter().any(|own| own.name == rule.name)
        };
        let defaults = default_rules().into_iter().filter(|rule| !is_off(rule)).map(|rule| (rule, true));
        let rules = defaults.chain(config.rules.iter().map(|rule| (rule.clone(), false)));
        let compiled = rules.filter_map(|(spec, is_default)| {
            let expression = spec.expr.parse().ok()?;
            Some(Rule { spec: Arc::new(spec), expression, is_default })
        });
        Self { rules: compiled.collect() }
    }
}

/// All errors of a configuration, including those in expressions and templates.
#[must_use]
pub fn violations(config: &AlertConfig) -> Violations {
    let mut found = config.violations();
    for (at, rule) in config.rules.iter().enumerate() {
        if let Err(error) = rule.expr.parse::<Expression>() {
            found.add(format!("rules[{at}].expr"), error.to_string());
        }
        for (kind, texts) in [("labels", &rule.labels), ("annotations", &rule.annotations)] {
            for (name, text) in texts {
                if let Some(why) = template::template_error(text) {
                    found.add(format!("rules[{at}].{kind}.{name}"), why);
                }
            }
        }
    }
    check_route("route", &config.route, &mut found);
    for (at, inhibition) in config.inhibit.iter().enumerate() {
        check_matchers(&format!("inhibit[{at}].source"), &inhibition.source, &mut found);
        check_matchers(&format!("inhibit[{at}].target"), &inhibition.target, &mut found);
    }
    let known = default_rules();
    let mut names: Vec<&str> = known.iter().map(|rule| rule.name.as_str()).collect();
    names.push(NO_LEADER);
    for (at, name) in config.disabled.iter().enumerate() {
        if name != "*" && !names.contains(&name.as_str()) {
            let why = format!("{name:?} is not a default rule; the default rules are: {}", names.join(", "));
            found.add(format!("disabled[{at}]"), why);
        }
    }
    found
}

fn check_route(field: &str, route: &AlertRouteSpec, found: &mut Violations) {
    check_matchers(&format!("{field}.matchers"), &route.matchers, found);
    for (at, child) in route.routes.iter().enumerate() {
        check_route(&format!("{field}.routes[{at}]"), child, found);
    }
}

fn check_matchers(field: &str, matchers: &[String], found: &mut Violations) {
    for (at, why) in matchers.iter().enumerate().filter_map(|(at, text)| Some((at, matcher_mistake(text)?))) {
        found.add(format!("{field}[{at}]"), why);
    }
}
