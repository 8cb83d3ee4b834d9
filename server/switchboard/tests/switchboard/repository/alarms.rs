//! Checks that the status, the console and the alerts agree on each alarm and problem, and generates
//! the page that lists them.

use std::collections::BTreeMap;

use switchboard_api::alarm::{ALARM_KINDS, AlarmEffect, AlarmKind, BACKUP};
use switchboard_store::view::{
    AlarmView, ClusterProblem, ClusterView, Impact, PROBLEM_KINDS, Severity, find_problems,
};

use super::{check_reference_page, list_files, read_without_tests, repository_root};

const INTRODUCTION: &str = "\
# Alarms and problems

`cluster status`, `top` and the console list all of these; see [Monitor](../operations/monitor.md#inspect-a-cluster).
";

const REFUSAL_ALERT: &str = "SwitchboardClientsRefused";
const ALARM_ALERT: &str = "SwitchboardAlarmRaised";
const BACKUP_ALERT: &str = "SwitchboardBackupOverdue";

/// The text of each rule in `alerts.yml`, by its name.
struct AlertRules(BTreeMap<String, String>);

impl AlertRules {
    fn read() -> Self {
        let file = repository_root().join("packaging/monitoring/alerts.yml");
        let text = std::fs::read_to_string(file).unwrap();
        let rules = text.split("- alert: ").skip(1).map(|rule| rule.split_once('\n').unwrap());
        Self(rules.map(|(name, rule)| (name.to_owned(), rule.to_owned())).collect())
    }

    fn find_severity(&self, alert: &str) -> &str {
        let (_, rest) = self.0[alert].split_once("severity: ").unwrap();
        rest.split_whitespace().next().unwrap()
    }

    fn describe(&self, alert: &str) -> String {
        format!("`{alert}` ({})", self.find_severity(alert))
    }
}

/// The problem of a healthy cluster in which `server` raises an alarm.
fn raise(name: &str, server: &str, refuses_clients: bool) -> ClusterProblem {
    let mut view = ClusterView::for_test(3);
    let alarms = match server {
        "store" => &mut view.nodes[0].alarms,
        "gateway" => &mut view.gateways[0].alarms,
        "chat" => &mut view.chats[0].alarms,
        _ => panic!("unknown server `{server}`"),
    };
    alarms.push(AlarmView { name: name.to_owned(), refuses_clients, ..AlarmView::default() });
    find_problems(&view).remove(0)
}

/// Each value that a process can report for "clients are refused".
fn list_verdicts(kind: &AlarmKind) -> &'static [bool] {
    match kind.effect {
        AlarmEffect::Warning | AlarmEffect::Failure => &[false],
        AlarmEffect::Refusal => &[true],
        AlarmEffect::RefusalIf(_) => &[true, false],
    }
}

#[test]
fn the_exit_code_the_console_and_the_alert_agree_on_every_alarm() {
    for kind in ALARM_KINDS {
        let name = kind.name;
        for server in kind.servers {
            for &is_refusing in list_verdicts(kind) {
                let problem = raise(name, server, is_refusing);
                let must_fail = is_refusing || kind.effect == AlarmEffect::Failure;
                assert_eq!(problem.is_failure, must_fail, "{name} of {server}");
                assert_eq!(problem.severity == Severity::Critical, is_refusing, "{name}");
                assert_eq!(problem.refuses_clients, is_refusing, "{name} of {server}");
            }
        }
    }
    // `scripts/monitoring` runs these rules.
    let rules = AlertRules::read();
    assert_eq!(rules.find_severity(REFUSAL_ALERT), "critical");
    assert!(rules.0[REFUSAL_ALERT].contains("switchboard_cluster_refusing["));
    assert!(rules.0[REFUSAL_ALERT].contains("for: 3m"));
    assert!(rules.0[ALARM_ALERT].contains(r#"switchboard_alarm{alarm!="backup"} == 1"#));
    assert!(rules.0[BACKUP_ALERT].contains(r#"switchboard_alarm{alarm="backup"}"#));
}

#[test]
fn every_problem_that_fails_the_status_has_an_alert() {
    for kind in PROBLEM_KINDS {
        if kind.impact == Impact::Refusal {
            assert!(kind.impact.is_failure() && kind.impact.severity() == Severity::Critical);
        } else if kind.impact.is_failure() {
            assert!(kind.alert.is_some(), "{}", kind.meaning);
        }
    }
}

#[test]
fn the_servers_raise_exactly_the_listed_alarms() {
    let is_source = |file: &std::path::PathBuf| {
        let path = file.strip_prefix(repository_root()).unwrap();
        (path.starts_with("server") || path.starts_with("client/sdk"))
            && !path.to_string_lossy().contains("tests")
    };
    let files = list_files(&[".rs"]).into_iter().filter(is_source);
    let code = String::from_iter(files.map(|file| read_without_tests(&file)));
    for kind in ALARM_KINDS {
        let constant = format!("alarm::{}", kind.name.to_uppercase());
        assert!(code.contains(&constant), "no server uses {constant}");
    }
    for call in ["alarms.set(\"", "alarms().set(\"", "set_with_verdict(\"", "alarms.push((\""] {
        assert!(!code.contains(call), "{call}…: declare this alarm in client/api/src/alarm.rs");
    }
}

fn describe_alarms(rules: &AlertRules) -> String {
    let alert = rules.describe(ALARM_ALERT);
    let backup_alert = rules.describe(BACKUP_ALERT);
    let mut text = format!(
        "An alarm that refuses no clients fires {alert}, but `{BACKUP}` fires\n{backup_alert}.\n\n\
         | alarm | of | meaning | effect |\n|---|---|---|---|\n"
    );
    for kind in ALARM_KINDS {
        let servers = kind.servers.join(", ");
        let effect = match kind.effect {
            AlarmEffect::Warning => "warns".to_owned(),
            AlarmEffect::Failure => "fails".to_owned(),
            AlarmEffect::Refusal => "refuses".to_owned(),
            AlarmEffect::RefusalIf(condition) => format!("refuses if {condition}"),
        };
        text += &format!("| `{}` | {servers} | {} | {effect} |\n", kind.name, kind.meaning.trim());
    }
    text
}

fn describe_problems(rules: &AlertRules) -> String {
    let mut table = "| problem | effect | own alert |\n|---|---|---|\n".to_owned();
    for kind in PROBLEM_KINDS {
        let effect = match kind.impact {
            Impact::Refusal => "refuses",
            Impact::NotMember => "fails; only that node refuses clients",
            Impact::Failure => "fails",
            Impact::Warning | Impact::Notice => "warns",
        };
        let alert = kind.alert.map(|it| rules.describe(it)).unwrap_or_default();
        table += &format!("| {} | {effect} | {alert} |\n", kind.meaning.trim());
    }
    table
}

fn describe_effects(rules: &AlertRules) -> String {
    let alert = rules.describe(REFUSAL_ALERT);
    format!(
        "One that *warns* leaves the exit code of `cluster status` at 0, and one that *fails* makes it \
         1. One that *refuses* clients\nfails too, is critical in the console, and fires {alert} \
         after three minutes. If its\ncondition does not hold, it warns.\n"
    )
}

#[test]
fn the_reference_of_alarms_matches_the_code() {
    let rules = AlertRules::read();
    let effects = describe_effects(&rules);
    let alarms = describe_alarms(&rules);
    let problems = describe_problems(&rules);
    let page =
        format!("{INTRODUCTION}{effects}\n## Alarms\n\n{alarms}\n## Other problems\n\n{problems}");
    check_reference_page("alarms", &page);
}
