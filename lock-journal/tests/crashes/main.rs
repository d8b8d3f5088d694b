//! Tests with real lock servers, and with client processes that stop at break points.
//!
//! Each test runs against a directory and, with the `s3-tests` feature, against an S3 server.

#[allow(dead_code, reason = "the tests have their own main function")]
#[path = "../../examples/bank.rs"]
mod bank;
mod break_points;
mod bucket;
mod client;
mod damage;
mod faults;
mod late_writes;
mod recovery;
mod setup;
mod usage;

use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use libtest_mimic::{Arguments, Trial};

use crate::setup::Setup;

/// Number of tests that run concurrently. They spend most of their time waiting for leases to expire.
const THREADS: usize = 8;

macro_rules! tests {
    ($($module:ident::$test:ident,)*) => {
        [$((stringify!($test), $module::$test as fn(Setup)),)*]
    };
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    match arguments.get(1).map(String::as_str) {
        Some("--as-server") => return lock_server::command_line(arguments[1..].iter().map(Into::into)),
        Some("--as-client") => return client::main(&arguments[2..]),
        _ => {}
    }
    let tests = tests![
        faults::kills_and_pauses_preserve_the_total_and_every_confirmed_transfer,
        recovery::a_crash_before_the_log_write_changes_nothing,
        recovery::a_crash_after_the_log_write_changes_all_objects,
        recovery::a_crash_between_the_writes_of_two_objects_changes_both,
        recovery::a_crash_of_the_recovering_client_before_the_seal_loses_nothing,
        recovery::a_crash_of_the_recovering_client_between_two_objects_loses_nothing,
        recovery::a_crash_of_the_recovering_client_during_its_cleanup_loses_nothing,
        recovery::a_replay_does_not_delete_a_file_that_was_created_again,
        recovery::a_log_is_replayed_after_all_clients_have_died,
        recovery::a_log_is_replayed_after_the_servers_have_lost_their_state,
        recovery::a_crash_of_a_closing_client_frees_its_locks,
        recovery::a_journal_with_the_same_name_in_another_storage_is_independent,
        damage::a_damaged_entry_in_the_middle_of_a_log_is_reported,
        damage::a_damaged_newest_entry_is_reported_and_kept,
        damage::a_damaged_version_does_not_replace_its_log_entry,
        damage::an_object_is_not_reported_as_missing_when_the_store_has_lost_the_journal,
        late_writes::a_paused_client_cannot_extend_its_log,
        late_writes::a_paused_client_cannot_overwrite_a_newer_version_or_a_tombstone,
        late_writes::the_slower_of_two_recovering_clients_changes_nothing,
        late_writes::a_log_that_grows_while_it_is_sealed_is_replayed_completely,
        late_writes::a_lock_is_kept_while_an_append_outlasts_the_lease,
        late_writes::a_transaction_that_outlasts_the_lease_is_refused_and_can_be_repeated,
        late_writes::a_commit_whose_response_is_lost_is_confirmed,
        late_writes::a_replayed_commit_that_finds_a_late_seal_is_not_reported_as_failed,
        late_writes::a_commit_that_keeps_failing_is_decided_by_the_replay,
        usage::a_cached_read_makes_no_request_and_a_cached_transaction_makes_one,
        usage::logs_and_old_versions_are_deleted,
        usage::a_full_log_refuses_commits_until_the_objects_can_be_written,
        usage::a_transaction_sees_its_changes_and_a_dropped_one_makes_none,
        usage::any_name_works_and_limits_are_reported,
        usage::a_dropped_journal_closes_itself,
        usage::a_store_without_create_if_absent_is_rejected,
        usage::a_forced_release_cannot_skip_the_holders_log,
        usage::a_session_that_an_operator_ends_loses_no_commit,
    ];
    let in_directory = tests![
        damage::an_unreadable_object_is_not_reported_as_missing,
        damage::a_commit_whose_directory_is_not_flushed_is_uncertain,
        damage::an_empty_mount_point_gives_errors_until_the_share_is_back,
        damage::remounting_a_share_during_requests_never_gives_a_wrong_result,
        damage::a_journal_of_version_0_1_2_opens_completely,
    ];
    let on_s3 = tests![
        bucket::a_versioned_bucket_is_rejected_unless_the_application_allows_it,
        bucket::a_changed_upload_is_not_confirmed,
        bucket::one_corrupt_response_is_not_reported_as_damage,
        bucket::request_failures_preserve_the_total_and_every_confirmed_transfer,
    ];
    // The first S3 test starts the server, which stops when this function returns.
    let s3 = Arc::new(OnceLock::new());
    let mut trials = Vec::new();
    for (name, test) in tests.into_iter().chain(in_directory) {
        trials.push(Trial::test(format!("folder::{name}"), move || {
            test(Setup::in_directory());
            Ok(())
        }));
    }
    for (name, test) in tests.into_iter().chain(on_s3) {
        let s3 = Arc::clone(&s3);
        let trial = Trial::test(format!("s3::{name}"), move || {
            test(Setup::on_s3(s3.get_or_init(|| test_bucket::S3Server::start(setup::files()))));
            Ok(())
        });
        trials.push(trial.with_ignored_flag(!cfg!(feature = "s3-tests")));
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(THREADS);
    libtest_mimic::run(&arguments, trials).exit_code()
}
