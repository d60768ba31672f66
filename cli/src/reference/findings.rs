//! Generates `findings.md` from the doctor's rules and from Prometheus's alerts.

use super::{
    code_list, compare, link, read,
    source::{Source, documentation, identifiers},
    table,
};
use proc_macro2::TokenTree;
use std::collections::BTreeSet;

const RULES: &str = "server/admin/src/rules";

#[test]
fn the_page_has_every_rule_and_alert() {
    let parent = Source::read(&format!("{RULES}/mod.rs"));
    let modules = Source::find(RULES, "Finding::new(");
    let rules = modules.iter().map(|module| {
        let [critical, warning, note] =
            ["Critical", "Warning", "Note"].map(|severity| code_list(rules(module, &parent, severity)));
        [link(&subject(module), &module.path), critical, warning, note]
    });

    let alerts = read("deploy/prometheus/alerts.yml");
    let alerts = alerts.split("- alert: ").skip(1).map(alert);

    let blocks = [
        "## Doctor rules".into(),
        table(["rules for", "critical", "warning", "note"], rules),
        "## Alerts".into(),
        table(["alert", "severity", "impact"], alerts),
    ];
    compare("findings.md", &blocks);
}

/// Returns X for a module whose documentation begins with "Diagnostic rules for X".
fn subject(module: &Source) -> String {
    let documentation = documentation(&module.syntax.attrs);
    let (_, rest) =
        documentation.split_once(" for ").unwrap_or_else(|| panic!("{} names no subject", module.path));
    rest.split(['.', ':']).next().unwrap().to_owned()
}

/// Returns the rule of each pair such as `(Warning, "disk-slow")`. Its name may be a constant of the `parent` module.
fn rules(module: &Source, parent: &Source, severity: &str) -> BTreeSet<String> {
    let rules = module.calls().into_iter().filter_map(|call| {
        let [first, name] = &call.arguments[..] else { return None };
        let is_severity =
            matches!(first[0], TokenTree::Ident(_)) && identifiers(first).iter().any(|it| it == severity);
        module.resolve(name).or_else(|| parent.resolve(name)).filter(|_| is_severity)
    });
    rules.collect()
}

/// `rule` is the YAML of an alert, beginning with its name.
fn alert(rule: &str) -> [String; 3] {
    let name = rule.lines().next().unwrap();
    let field = |key: &str| {
        let value = rule.lines().find_map(|line| line.trim().strip_prefix(key));
        value.unwrap_or_else(|| panic!("{name} lacks `{key}`")).trim_matches([' ', '}', '"']).to_owned()
    };

    [link(&format!("`{name}`"), &field("runbook:")), field("labels: { severity:"), field("summary:")]
}
