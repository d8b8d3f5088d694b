//! The samples of the guide, in a process of their own that has the variables.

use std::process::Command;

use crate::cluster;

/// The argument with which this program runs the samples.
pub(crate) const SAMPLES: &str = "--samples";

crate::trials![
    each_sample_of_the_guide_is_in_the_tests,
    the_samples_of_the_guide_run,
    a_client_of_the_test_cluster_ignores_the_variables,
];

async fn each_sample_of_the_guide_is_in_the_tests() {
    let words = |text: &str| text.split_whitespace().collect::<String>();
    let tested = words(concat!(include_str!("samples.rs"), include_str!("../../examples/fence-driver/checks.rs")));
    for sample in test_cluster::manual::samples("docs/clients/rust.md", "rust") {
        assert!(tested.contains(&words(&sample)), "samples.rs lacks:\n{sample}");
    }
}

async fn the_samples_of_the_guide_run() {
    let cluster = cluster(1);
    let this = std::env::current_exe().expect("this program");
    let mut command = Command::new(&this);
    command.arg(SAMPLES).env("LOCK_ENDPOINTS", cluster.endpoints().join(",")).env("PLUMERIA_SERVER", &this);
    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    for line in ["I hold orders/42 with", "shipping", "was free", "flushed orders/42", "wrote 3", "following 10.0.0.7"]
    {
        assert!(text.contains(line), "no '{line}' in:\n{text}");
    }
}

async fn a_client_of_the_test_cluster_ignores_the_variables() {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.arg("a_loss_reaches_all_guards").env("LOCK_CREDENTIALS", "of another cluster");
    let output = command.output().expect("it runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
}
