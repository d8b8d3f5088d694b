//! Tests for summarizing the members' reports.

use super::*;

fn view(id: u64, primary: u64) -> ViewSummary {
    let member = |id| ViewMember { id, address: format!("h:{id}"), role: Role::Backup };
    ViewSummary { id, primary, in_sync: vec![1, 2], members: [1, 2, 3].map(member).into() }
}

fn report(id: u64, role: Role, view: Option<ViewSummary>) -> Report {
    let serving = role == Role::Primary;
    let status = MemberStatus {
        id,
        cluster: 7,
        role,
        serving,
        waits_for: (!serving).then(|| "the primary".to_owned()),
        view,
        applied_op: 9,
        commit_op: 9,
        last_op: 9,
        state_hash: "00000000000000aa".into(),
        durability: "nvm: file, durable".into(),
        pid: 100 + u32::try_from(id).expect("a small number"),
    };
    (format!("h:{id}"), Ok(status))
}

fn silent(id: u64) -> Report {
    (format!("h:{id}"), Err("refused".into()))
}

#[test]
fn a_second_cluster_is_unsafe_only_if_it_serves() {
    let verdict = |role| {
        let (address, other) = report(3, role, Some(view(1, 3)));
        let other = (address, other.map(|status| MemberStatus { cluster: 8, ..status }));
        let own = [report(1, Role::Primary, Some(view(4, 1))), report(2, Role::Backup, Some(view(4, 1)))];
        Cluster::new([own.to_vec(), vec![other]].concat()).verdict_for_operators()
    };
    assert!(verdict(Role::Backup).is_serving);
    let lines = vec![format!("unsafe: 2 clusters are active and can grant the same lock; {TWO_CLUSTERS}")];
    assert_eq!(verdict(Role::Primary), Verdict { is_serving: false, lines });
}

#[test]
fn the_verdict_on_two_clusters_only_shows_advice_from_the_one_waiting_for_members() {
    let advice = "restored from a backup, and waiting for members 1, 2: keep that one";
    let (address, restored) = report(3, Role::Primary, Some(view(1, 3)));
    let restored = restored.map(|status| MemberStatus { cluster: 8, waits_for: Some(advice.into()), ..status });
    let countdown = "opens no sessions for 9 s: restored from a backup, and leases of the old cluster may still run";
    let (other_address, other) = report(1, Role::Primary, Some(view(4, 1)));
    let other = other.map(|status| MemberStatus { waits_for: Some(countdown.into()), ..status });
    let cluster = Cluster::new(vec![(other_address, other), (address, restored)]);
    assert_eq!(cluster.verdict_for_operators().lines[1..], [format!("member 3: {advice}")]);
}

#[test]
fn the_newest_view_wins_and_a_former_primary_is_not_shown_as_primary() {
    let reports =
        vec![report(1, Role::Primary, Some(view(3, 1))), report(2, Role::Primary, Some(view(4, 2))), silent(3)];
    let cluster = Cluster::new(reports);
    let roles: Vec<Role> = cluster.status.members.iter().map(|member| member.role).collect();
    assert_eq!(roles, [Role::Backup, Role::Primary, Role::Unreachable]);
    assert_eq!(cluster.status.view.as_ref().map(|view| view.id), Some(4));
    let lines = ["serving: view 4, primary 2, 2 of 3 members in sync", "member 3 is not responding: refused"];
    assert_eq!(cluster.verdict(), Verdict { is_serving: true, lines: lines.map(str::to_owned).into() });
    assert!(cluster.warnings().is_empty());
}

#[test]
fn members_whose_modes_survive_different_crashes_cause_a_warning() {
    let warnings = |first: &str, second: &str| {
        let with_mode = |id, role, mode| {
            let (address, status) = report(id, role, Some(view(4, 1)));
            (address, status.map(|status| MemberStatus { durability: format!("{mode}: a medium"), ..status }))
        };
        Cluster::new(vec![with_mode(1, Role::Primary, first), with_mode(2, Role::Backup, second), silent(3)]).warnings()
    };
    for (first, second) in [("nvm", "epoch-ss"), ("ring", "full-ss"), ("ring", "epoch-ss")] {
        let [warning] = &warnings(first, second)[..] else { panic!("{first} and {second} need one warning") };
        assert!(warning.contains(&format!("(member 1 uses {first}, member 2 uses {second})")), "{warning}");
    }
    for (first, second) in [("nvm", "full-ss"), ("ring", "ring")] {
        assert_eq!(warnings(first, second), Vec::<String>::new());
    }
}

#[test]
fn a_primary_that_opens_no_sessions_says_so() {
    let mut reports = vec![report(1, Role::Primary, Some(view(4, 1))), report(2, Role::Backup, Some(view(4, 1)))];
    if let Ok(status) = &mut reports[0].1 {
        status.waits_for = Some("opens no sessions for 3541 s".to_owned());
    }
    let verdict = Cluster::new(reports).verdict();
    assert!(verdict.is_serving && verdict.lines[1] == "member 1: opens no sessions for 3541 s", "{verdict:?}");
}

#[test]
fn the_json_has_exactly_the_documented_keys_and_nulls_for_unreachable_members() {
    let cluster = Cluster::new(vec![report(1, Role::Primary, Some(view(4, 1))), silent(3)]);
    let json = serde_json::to_string(&cluster.status).expect("plain data");
    let down = |id| {
        format!(
            r#"{{"id":{id},"address":"h:{id}","role":"unreachable","applied_op":null,"state_hash":null,"durability":null,"pid":null}}"#
        )
    };
    let up = concat!(
        r#"{"id":1,"address":"h:1","role":"primary","applied_op":9,"state_hash":"00000000000000aa","#,
        r#""durability":"nvm: file, durable","pid":101}"#
    );
    let expected =
        format!(r#"{{"view":{{"id":4,"primary":1,"in_sync":[1]}},"members":[{up},{},{}]}}"#, down(2), down(3));
    assert_eq!(json, expected);
}

#[test]
fn a_primary_without_a_majority_is_not_serving_whatever_it_reports() {
    let mut cluster = Cluster::new(vec![report(1, Role::Primary, Some(view(4, 1))), silent(2), silent(3)]);
    let verdict = cluster.verdict();
    assert_eq!((verdict.is_serving, verdict.lines.len()), (false, 3));
    assert_eq!(verdict.lines[0], "not serving: 1 of 3 members is responding, 2 are needed");
    assert!(!cluster.is_in_sync(&cluster.status.members[1]), "it does not answer");
    // The primary can reach the others, but we cannot.
    cluster.on_committed();
    assert!(cluster.verdict().is_serving && cluster.is_in_sync(&cluster.status.members[1]));
}

#[test]
fn the_majority_counts_responding_voters_but_not_learners() {
    let of_five = |answering: &[u64]| {
        let mut view = view(4, 1);
        view.in_sync = vec![1, 2, 3, 4, 5];
        view.members = [1, 2, 3, 4, 5, 6]
            .map(|id| ViewMember {
                id,
                address: format!("h:{id}"),
                role: if id == 6 { Role::Learner } else { Role::Backup },
            })
            .into();
        let role = |id| if id == 1 { Role::Primary } else { Role::Backup };
        Cluster::new(answering.iter().map(|id| report(*id, role(*id), Some(view.clone()))).collect()).verdict()
    };
    assert!(of_five(&[1, 2, 3]).is_serving);
    assert_eq!(of_five(&[1, 2, 6]).lines[0], "not serving: 2 of 5 members are responding, 3 are needed");
    let without_primary = of_five(&[2, 3, 4]);
    assert_eq!(without_primary.lines[0], "not serving: the primary of view 4, member 1, is not responding");
}

#[test]
fn a_backup_in_contact_with_a_primary_that_this_host_cannot_reach_is_reported() {
    let mut reports = vec![silent(1), report(2, Role::Backup, Some(view(4, 1))), silent(3)];
    assert_eq!(Cluster::new(reports.clone()).verdict().lines.len(), 4);
    if let Ok(status) = &mut reports[1].1 {
        status.serving = true;
        status.waits_for = None;
    }
    let verdict = Cluster::new(reports).verdict();
    assert!(!verdict.is_serving && verdict.lines[3].starts_with("member 2 can reach the primary"), "{verdict:?}");
}

#[test]
fn with_an_outdated_primary_only_members_that_reach_it_are_in_sync() {
    for (primary_role, in_sync) in [(Role::Unreachable, vec![]), (Role::Primary, vec![2])] {
        let mut own_view = view(4, 1);
        own_view.members[0].role = primary_role;
        let (address, backup) = report(2, Role::Backup, Some(own_view));
        let backup = (address, backup.map(|status| MemberStatus { serving: true, ..status }));
        let mut cluster = Cluster::new(vec![silent(1), backup, silent(3)]);
        assert_eq!(cluster.silent_primary(), Some("h:1"));
        cluster.on_outdated_primary();
        let lines = cluster.verdict().lines.join("\n");
        assert!(lines.contains("member 1, is too old") && !lines.contains("--endpoints"), "{lines}");
        assert_eq!(cluster.status.view.expect("a view").in_sync, in_sync);
    }
}

#[test]
fn a_cluster_without_a_view_says_what_its_members_wait_for() {
    let verdict = Cluster::new(vec![report(2, Role::Syncing, None)]).verdict();
    assert_eq!(verdict.lines, ["not serving: the cluster has not formed yet", "member 2: the primary"]);
}

#[test]
fn the_primary_is_queried_at_the_address_that_responded_not_the_one_in_the_view() {
    let (_, status) = report(1, Role::Primary, Some(view(4, 1)));
    let cluster = Cluster::new(vec![("published:1".to_owned(), status), silent(2)]);
    assert_eq!(cluster.primary(), Some("published:1"));
    assert_eq!(cluster.status.members[0].address, "h:1");
}

#[test]
fn the_table_fits_into_80_columns() {
    let mut reports = vec![report(1, Role::Primary, Some(view(4, 1))), report(2, Role::Backup, Some(view(4, 1)))];
    if let Ok(status) = &mut reports[0].1 {
        status.applied_op = 123_456_789_012;
        status.pid = 4_194_304;
        let view = status.view.as_mut().expect("just made");
        view.members[0].address = "10.100.200.103:7101".into();
        view.id = 5;
    }
    let cluster = Cluster::new(reports);
    let free = Layout { columns: None, has_colour: false };
    let widest = |text: String| text.lines().map(crate::output::text::width).max();
    assert!(widest(cluster.table(&["STATE-HASH", "DURABILITY"]).render(free)) <= Some(80));
    let narrow = Layout { columns: Some(80), has_colour: false };
    assert!(widest(cluster.table(&[]).render(narrow)) <= Some(80));
}

#[test]
fn the_hash_of_a_witness_causes_no_warning() {
    let (address, witness) = report(3, Role::Witness, Some(view(4, 1)));
    let witness = (address, witness.map(|status| MemberStatus { state_hash: "0".into(), ..status }));
    assert_eq!(Cluster::new(vec![report(1, Role::Primary, Some(view(4, 1))), witness]).warnings(), [""; 0]);
}

#[test]
fn diverged_states_and_mixed_clusters_cause_warnings() {
    let mut other = report(2, Role::Backup, Some(view(4, 1)));
    if let Ok(status) = &mut other.1 {
        status.state_hash = "bb".into();
        status.cluster = 8;
    }
    let warnings = Cluster::new(vec![report(1, Role::Primary, Some(view(4, 1))), other]).warnings();
    assert_eq!(warnings.len(), 2);
    assert!(warnings[0].contains("differ at log position 9"), "{warnings:?}");
}

#[test]
fn a_replaced_process_is_not_mistaken_for_its_successor() {
    for (role, old_view) in [(Role::Backup, 1), (Role::Leaving, 4)] {
        let replaced = report(2, role, Some(view(old_view, 1))).1.map(|status| MemberStatus { pid: 9, ..status });
        for (successor, pid) in [(silent(2), None), (report(2, Role::Backup, Some(view(4, 1))), Some(102))] {
            let primary = report(1, Role::Primary, Some(view(4, 1)));
            let cluster = Cluster::new(vec![primary, successor, ("old:2".into(), replaced.clone())]);
            let member = &cluster.status.members[1];
            assert_eq!((member.pid, cluster.is_in_sync(member)), (pid, pid.is_some()));
            assert!(
                cluster.warnings()[0]
                    .starts_with("old:2 responds as member 2, but the cluster lists that member at h:2")
            );
        }
    }
}

#[test]
fn neither_a_new_store_nor_a_member_that_the_primary_excludes_is_in_sync() {
    let own_opinion = ViewSummary { in_sync: vec![1, 2, 3], ..view(4, 1) };
    let cluster = Cluster::new(vec![
        report(1, Role::Primary, Some(view(4, 1))),
        report(2, Role::Unlisted, None),
        report(3, Role::Backup, Some(own_opinion)),
    ]);
    assert_eq!(cluster.status.view.expect("a view").in_sync, [1]);
}
