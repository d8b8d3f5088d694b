//! `lockctl status` and `lockctl members`.

use std::time::{Duration, Instant};

use lock_client::{Activity, Role};
use serde::Serialize;
use serde_json::json;

use crate::cluster::bootstrap;
use crate::cluster::level::Level;
use crate::cluster::observer::{ClusterSnapshot, Observer, gather, retained_locks, setup_warnings};
use crate::cluster::status::Cluster;
use crate::cluster::unreachable::no_primary_failure;
use crate::commands::dead_sessions;
use crate::commands::screen;
use crate::options::arguments::{Common, Status};
use crate::output::failure::{Failure, exit};
use crate::output::table::Layout;
use crate::output::text::one_line;
use crate::output::{ignore_closed_pipe, json, layout, print, print_json, say};

/// `lockctl status`: prints the state of the cluster. Fails if the cluster is not serving clients.
pub(crate) async fn show(options: &Status, common: &Common) -> Result<u8, Failure> {
    if options.watch.watch {
        return watch(options, common).await;
    }
    let begun = Instant::now();
    let mut cluster = gather(common).await;
    cluster.setup_warnings = setup_warnings(&cluster, common).await;
    // Each entry is a dead session with the locks that it retains. The JSON key for the list is `kept`.
    let (retained, has_more_dead_sessions) = retained_locks(&cluster, common.tls.as_ref()).await;
    cluster.status.level = Level::of(&cluster, common.tls.as_ref()).await;
    // The status lists the members that could create an empty cluster after data loss.
    cluster.status.may_bootstrap = bootstrap::members(&cluster, common.tls.as_ref()).await;
    // A closed pipe normally makes `lockctl` exit with status 0, but here that would hide an unavailable cluster.
    if common.json {
        cluster.status.kept = retained;
        cluster.status.warnings = cluster.restrictions_and_warnings();
        ignore_closed_pipe(print_json(&cluster.status))?;
    } else if cluster.has_any_response() {
        let layout = layout(options.wide);
        let mut text = table(&cluster, options, layout);
        if let Some(level) = &cluster.status.level {
            text += &layout.wrap(&level.to_string());
        }
        if let Some(line) = bootstrap::line(&cluster.status.may_bootstrap) {
            text += &layout.wrap(&line);
        }
        text += &cluster.verdict_for_clients().render(layout);
        text += &dead_sessions::text(&retained, layout);
        if has_more_dead_sessions {
            text += "more dead sessions are not shown; run 'lockctl sessions' to see more\n";
        }
        ignore_closed_pipe(print(&text))?;
        for warning in cluster.warnings() {
            say(&warning);
        }
    }

    check_answered(&cluster, begun.elapsed(), common).await?;
    let verdict = cluster.verdict_for_clients();
    if verdict.is_serving {
        Ok(exit::OK)
    } else if common.json {
        Err(Failure::new(exit::UNAVAILABLE, &verdict.lines[0]))
    } else {
        // The printed text already gives the reason.
        Err(Failure::quiet(exit::UNAVAILABLE))
    }
}

fn table(cluster: &Cluster, options: &Status, layout: Layout) -> String {
    let hidden = if options.wide { &[][..] } else { &["STATE-HASH", "DURABILITY"] };
    cluster.table(hidden).render(layout)
}

/// `lockctl members`.
pub(crate) async fn members(common: &Common) -> Result<u8, Failure> {
    let begun = Instant::now();
    let cluster = gather(common).await;
    if common.json {
        let listed = cluster.status.members.iter().map(|member| ListedMember {
            id: member.id,
            address: &member.address,
            role: member.role,
            in_sync: cluster.is_in_sync(member),
            durability: member.durability.as_deref(),
            pid: member.pid,
        });
        ignore_closed_pipe(print_json(&listed.collect::<Vec<_>>()))?;
    } else if cluster.has_any_response() {
        print(&cluster.table(&["APPLIED-OP", "STATE-HASH"]).render(layout(false)))?;
    }
    for warning in cluster.warnings().iter().chain(&cluster.one_address_note()) {
        say(warning);
    }
    check_answered(&cluster, begun.elapsed(), common).await.map(|()| exit::OK)
}

/// A member as `members --json` lists it.
#[derive(Debug, Serialize)]
struct ListedMember<'a> {
    id: Option<u64>,
    address: &'a str,
    role: Role,
    in_sync: bool,
    durability: Option<&'a str>,
    pid: Option<u32>,
}

async fn check_answered(cluster: &Cluster, waited: Duration, common: &Common) -> Result<(), Failure> {
    if cluster.has_any_response() {
        Ok(())
    } else {
        Err(no_primary_failure("no member responded", waited, &cluster.silent_addresses(), common).await)
    }
}

/// `lockctl status --watch`.
async fn watch(options: &Status, common: &Common) -> Result<u8, Failure> {
    let mut observer = Observer::default();
    let look = async || {
        let ClusterSnapshot { cluster, activity, rates } = observer.poll(common).await;
        if common.json {
            json(&status_json(&cluster, activity, rates))
        } else {
            Ok(text(&cluster, activity, rates, options))
        }
    };
    screen::watch(options.watch.interval, common, look).await
}

fn status_json(
    cluster: &Cluster,
    activity: Option<Activity>,
    (ops, grants): (Option<u64>, Option<u64>),
) -> serde_json::Value {
    let activity = activity.map(|activity| {
        json!({
            "sessions": activity.sessions, "locks": activity.locks, "waiters": activity.waiters,
            "grants": activity.grants, "expired": activity.expired,
        })
    });
    let mut object = json!({
        "view": cluster.status.view, "members": cluster.status.members, "activity": activity,
        "ops_per_second": ops, "grants_per_second": grants,
    });
    let warnings = cluster.restrictions_and_warnings();
    if !warnings.is_empty() {
        object["warnings"] = warnings.into();
    }
    object
}

fn text(
    cluster: &Cluster,
    activity: Option<Activity>,
    (ops, grants): (Option<u64>, Option<u64>),
    options: &Status,
) -> String {
    let layout = layout(options.wide);
    let mut text = format!("{}\n{}\n", cluster.verdict_for_clients().render(layout), table(cluster, options, layout));
    if let Some(Activity { sessions, locks, waiters, expired, .. }) = activity {
        text += &format!("locks {locks}   waiters {waiters}   sessions {sessions}   expired {expired}\n");
    }
    let shown = |rate: Option<u64>| rate.map_or("-".to_owned(), |rate| rate.to_string());
    text += &format!("ops/s {}   grants/s {}\n", shown(ops), shown(grants));
    for warning in cluster.warnings() {
        text += &layout.wrap(&format!("warning: {}", one_line(&warning)));
    }
    text
}
