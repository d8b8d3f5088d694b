//! The alerts in `contrib/prometheus` and the dashboard in `contrib/grafana`.
//!
//! `promtool` evaluates the expressions on handwritten series. The other tests check that real members report such
//! series.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::metrics::{get, start_with_metrics, wait_for};
use crate::cluster::{directory, run};

const ALERTS: &str = include_str!("../../../contrib/prometheus/alerts.yaml");
const ALERT_TESTS: &str = concat!(
    include_str!("../../../contrib/prometheus/alerts-test.yaml"),
    include_str!("../../../contrib/prometheus/subjects-test.yaml")
);
const DASHBOARD: &str = include_str!("../../../contrib/grafana/plumeria.json");

/// Runs a file of rule tests.
fn promtool(file: &Path) {
    match Command::new("promtool").args(["test", "rules"]).arg(file).output() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => test_size::skip("no promtool"),
        output => {
            let output = output.expect("it runs");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        }
    }
}

/// Returns the title and expression of each dashboard query, for the cluster `a`.
fn queries() -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().expect("panels") {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression = target["expr"].as_str().expect("an expression");
            let expression = expression.replace("$job", "a").replace("$__rate_interval", "5m");
            queries.push((panel["title"].as_str().expect("a title").to_owned(), expression));
        }
    }
    queries
}

#[test]
fn each_alert_fires_in_its_situation_and_only_then() {
    for alert in ALERTS.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: ")) {
        assert!(ALERT_TESTS.contains(&format!("alertname=\"{alert}\"")), "{alert} has no test");
    }
    for file in ["alerts-test.yaml", "subjects-test.yaml", "applications-test.yaml"] {
        promtool(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../contrib/prometheus").join(file));
    }
}

/// The guide links to the rules instead of listing them, so each rule must explain itself.
#[test]
fn each_alert_describes_itself_and_the_guide_names_only_existing_ones() {
    for alert in ALERTS.split("- alert: ").skip(1) {
        assert!(alert.contains(" summary: ") && alert.contains(" description: "), "{alert}");
    }
    let guide = include_str!("../../../docs/operate/monitoring.md");
    assert!(guide.contains("contrib/prometheus/alerts.yaml)"), "the guide does not link to the rules");
    for alert in guide.split('`').filter(|word| word.starts_with("Plumeria")) {
        assert!(ALERTS.contains(&format!("- alert: {alert}\n")), "there is no alert {alert}");
    }
}

#[test]
fn each_alert_links_to_a_section_of_the_manual() {
    for alert in ALERTS.split("- alert: ").skip(1) {
        let link = alert.lines().find_map(|line| line.trim().strip_prefix("runbook_url: ")?.split_once("/docs/"));
        let (page, anchor) = link.and_then(|(_, path)| path.split_once('#')).expect(alert);
        let text =
            std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page)).expect(page);
        let mut headings = text.lines().filter_map(|line| line.strip_prefix('#')?.split_once(' '));
        assert!(headings.any(|(_, title)| title.to_lowercase().replace(' ', "-") == anchor), "{page}#{anchor}");
    }
}

#[test]
fn dashboard_queries_are_valid_and_show_a_down_cluster_as_not_serving() {
    let mut checks = Vec::new();
    for (title, expression) in queries() {
        let check = |time, samples| json!({ "expr": expression, "eval_time": time, "exp_samples": samples });
        match title.as_str() {
            "Serving" => checks.extend(
                [("1m", 1), ("9m", 0)].map(|(time, value)| check(time, json!([{ "labels": "{}", "value": value }]))),
            ),
            _ => checks.push(check("1m", json!([]))),
        }
    }
    let series = |job, values| json!({ "series": format!("plumeria_serving{{job=\"{job}\"}}"), "values": values });
    let input = [series("a", "1 1 stale"), series("b", "1x10")];
    let dir = directory();
    let file = dir.path().join("test.json");
    let tests = json!([{ "interval": "1m", "input_series": input, "promql_expr_test": checks }]);
    std::fs::write(&file, json!({ "tests": tests }).to_string()).expect("written");
    promtool(&file);
}

#[test]
fn the_alerts_and_the_dashboard_use_only_metrics_that_members_report() {
    run(async {
        let (_cluster, ports) = start_with_metrics(1).await;
        wait_for(ports[0], "plumeria_terms_total", |_| true).await;
        let (_, page) = get(ports[0], "/metrics").await;
        let words = [ALERTS, DASHBOARD].map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
        let metrics: Vec<_> = words.into_iter().flatten().filter(|word| word.starts_with("plumeria_")).collect();
        assert!(metrics.len() > 30, "{metrics:?}");
        for metric in metrics.into_iter().filter(|metric| !metric.starts_with("plumeria_http_")) {
            let family =
                ["_bucket", "_sum", "_count"].iter().find_map(|end| metric.strip_suffix(end)).unwrap_or(metric);
            assert!(page.contains(&format!("\n# TYPE {family} ")), "{metric}");
        }
    });
}

#[test]
fn a_killed_member_is_reported_as_unreachable_until_it_returns() {
    run(async {
        let (mut cluster, ports) = start_with_metrics(3).await;
        let primary = cluster.primary().await;
        let killed = primary % 3 + 1;
        let port = ports[primary - 1];
        cluster.kill(killed);
        wait_for(port, "plumeria_members{standing=\"unreachable\"}", |count| count == 1.0).await;
        let view = cluster.status(primary).await.and_then(|status| status.view).expect("a view");
        assert_eq!(view.in_sync, (1..=3).filter(|id| *id != killed as u64).collect::<Vec<_>>());
        cluster.spawn(killed);
        wait_for(port, "plumeria_members{standing=\"in_sync\"}", |count| count == 3.0).await;

        for id in (1..=3).filter(|id| *id != primary) {
            cluster.kill(id);
        }
        wait_for(port, "plumeria_serving", |serving| serving == 0.0).await;
    });
}
