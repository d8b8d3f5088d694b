//! `lockctl upgrade`: enables the features that older versions of the server lack.

use lock_client::{Operator, Refusal};

use crate::cluster::level::Level;
use crate::cluster::observer::gather;
use crate::cluster::session::operator;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::{layout, print, print_json};

/// `lockctl upgrade`.
pub(crate) async fn run(is_confirmed: bool, common: &Common) -> Result<u8, Failure> {
    if !is_confirmed {
        return Err(Failure::usage(
            "an upgrade cannot be undone: older versions refuse the cluster, and fencing tokens get 16 digits; \
             confirm it with --yes",
        ));
    }
    // This waits for a primary, and explains why there is none.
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
