//! `lockctl upgrade`: enables the features that older versions of the server lack.

use lock_client::{Operator, Refusal};

use crate::cluster::level::Level;
use crate::cluster::observer::gather;
use crate::cluster::session::operator;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::{layout, print, print_json};

/// Asks the primary to enable the features of its version, and prints the new level.
pub(crate) async fn run(is_confirmed: bool, common: &Common) -> Result<u8, Failure> {
    if !is_confirmed {
        return Err(Failure::usage(
            "an upgrade cannot be undone: older versions refuse the cluster, and fencing tokens get 16 digits \
             unless the primary has the setting tokens = counter; confirm it with --yes",
        ));
    }
    // `gather` asks each member only once. Connecting first waits for an election to end, and gives the usual
    // error message if the cluster has no primary.
    operator(common).await?;
    let answer = match gather(common).await.primary().and_then(|primary| primary.parse().ok()) {
        Some(primary) => Operator::upgrade_at(&primary, common.tls.as_ref()).await,
        None => Err(Refusal::ViewChanging),
    };
    let level = Level::from(answer.map_err(|refusal| match refusal {
        Refusal::Invalid(why) => Failure::usage(why),
        Refusal::Denied(why) => Failure::new(exit::DENIED, why),
        _ => Failure::new(exit::UNAVAILABLE, "the primary has not confirmed the upgrade: repeat the command"),
    })?);
    if common.json { print_json(&level) } else { print(&layout(false).wrap(&level.to_string())) }?;
    Ok(exit::OK)
}
