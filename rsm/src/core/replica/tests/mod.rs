//! Scripted scenarios. The script chooses the order of messages and writes.
//!
//! Most tests are named after the rule that they check, using its number from the crate documentation. Some run twice:
//! once normally, and once with an injected bug ([`crate::mutant`]) that breaks the rule, to prove that the scenario
//! would notice. The simulator and the model checker in the `plumeria-tests` package check the same rules with random
//! and exhaustive orderings.

mod bootstrap;
mod commit;
mod damage;
mod external_state;
mod forged;
mod full_disk;
mod input;
mod late_messages;
mod leaving;
mod membership;
mod mirrored;
mod newcomers;
mod older_copies;
mod pauses;
mod paxos_rules;
mod restarts;
mod script;
mod slowness;
mod snapshots;
mod successors;
mod suspicion;
mod view_change;
mod witness;
