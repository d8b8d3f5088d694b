//! `lockctl upgrade`: switches a cluster from counter tokens to clock tokens.

use futures::TryFutureExt;
use lock_client::{Operator, Refusal, Tls};

use crate::cluster::change::Change;
use crate::cluster::level::Level;
use crate::cluster::observer::gather;
use crate::cluster::session::operator;
use crate::cluster::status::Cluster;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::{layout, print, print_json};

const STILL_COUNTER: &str = "the cluster still issues counter tokens, because its members are configured with \
    'tokens = counter'; to switch, restart them with 'tokens = clock' and run this command again";

/// Asks the primary to switch, and prints which kind of token the cluster now issues.
pub(crate) async fn run(is_confirmed: bool, common: &Common) -> Result<u8, Failure> {
    // `gather` only queries each member once. Connecting first waits out any election, and gives the usual error
    // message if the cluster has no primary.
    operator(common).await?;
    let cluster = gather(common).await;
    cluster.check_direct()?;
    if !is_confirmed && !has_clock_tokens(&cluster, common.tls.as_ref()).await {
        return Err(Failure::usage(
            "this upgrade cannot be undone: it switches the cluster to 16-digit, clock-based fencing tokens, unless \
             the members are configured with 'tokens = counter'",
        )
        .with_hint("pass --yes to confirm"));
    }
    let change = Change::new("the switch to clock tokens", "lockctl status");
    let level = Level::from(change.make(upgrade(&cluster, common.tls.as_ref()).map_err(failure)).await?);
    let text = if level.has_counter_tokens() { STILL_COUNTER.to_owned() } else { level.to_string() };
    if common.json { print_json(&level) } else { print(&layout(false).wrap(&text)) }?;
    Ok(exit::OK)
}

/// Whether the primary says that there is nothing left to switch.
async fn has_clock_tokens(cluster: &Cluster, tls: Option<&Tls>) -> bool {
    let Some(primary) = cluster.primary().and_then(|primary| primary.parse().ok()) else { return false };
    Operator::level_at(&primary, tls).await.is_ok_and(|level| level.has_clock_tokens)
}

fn failure(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Invalid(why) => Failure::usage(why),
        Refusal::Denied(why) => Failure::new(exit::DENIED, why),
        _ => Failure::new(exit::UNAVAILABLE, "a member did not respond or was not ready; it is safe to try again"),
    }
}

/// Asks the primary to upgrade, unless the members' `tokens` settings differ. Returns the new level.
///
/// That setting chooses between clock-based and counter-based fencing tokens. The primary's value wins, and the switch
/// to clock tokens cannot be undone, so the members must agree on it first.
async fn upgrade(cluster: &Cluster, tls: Option<&Tls>) -> Result<lock_client::Level, Refusal> {
    let primary = cluster.primary().and_then(|primary| primary.parse().ok()).ok_or(Refusal::ViewChanging)?;
    let mut clock = Vec::new();
    let mut counter = Vec::new();
    for (id, address) in cluster.responding_members_in_view() {
        let level = Operator::level_at(&address.parse().map_err(|_| Refusal::Unknown)?, tls).await?;
        // The cluster already uses clock tokens, so the setting no longer matters.
        if level.has_clock_tokens {
            return Operator::upgrade_at(&primary, tls).await;
        }
        if level.wants_clock_tokens {
            clock.push(format!("member {id}"));
        } else {
            counter.push(format!("member {id}"));
        }
    }
    if !clock.is_empty() && !counter.is_empty() {
        let clock = clock.join(", ");
        let counter = counter.join(", ");
        return Err(Refusal::Invalid(format!(
            "the members' 'tokens' settings differ (clock on {clock}; counter on {counter}); set the same value on all \
             members"
        )));
    }
    Operator::upgrade_at(&primary, tls).await
}
