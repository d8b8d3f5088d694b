//! The list of all members, as an operator writes it:
//! `1=HOST:PORT,2=HOST:PORT,3=HOST:PORT/witness`.
//!
//! Numbers and addresses are unique in a list. [`rsm::NodeSettings::check`] checks the rest.
//!
//! The list helps a member find its peers, but after bootstrap, the view defines the membership. A member therefore
//! accepts a store whose list differs, but not one with a different cluster name or member kind.

use std::fmt;
use std::str::FromStr;

use rsm::{Kind, MemberId};
use wire::secret::{HIDDEN, can_be_secret};
use wire::{Endpoint, input};

/// Suffix that marks the address of a witness.
const WITNESS: &str = "/witness";

/// All members, in the order in which they were written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberList(pub Vec<(MemberId, Endpoint, Kind)>);

impl MemberList {
    /// Returns the address of a member, or `None` if it is not in the list.
    pub fn endpoint(&self, id: MemberId) -> Option<&Endpoint> {
        self.0.iter().find(|(member, ..)| *member == id).map(|(_, endpoint, _)| endpoint)
    }

    fn add(&mut self, (id, endpoint, kind): (MemberId, Endpoint, Kind)) -> Result<(), String> {
        if self.endpoint(id).is_some() {
            return Err(format!("member {id} is in the list twice; give each member its own id"));
        }
        if let Some((other, ..)) = self.0.iter().find(|(_, other, _)| *other == endpoint) {
            return Err(format!("members {other} and {id} have the same address {endpoint}; correct one of them"));
        }
        self.0.push((id, endpoint, kind));
        Ok(())
    }
}

impl FromStr for MemberList {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let mut members = MemberList(Vec::new());
        match input::items(list)?.into_iter().try_for_each(|item| members.add(member(item)?)) {
            Ok(()) => Ok(members),
            // The invalid part may look harmless on its own.
            Err(_) if can_be_secret(list) => Err(format!(
                "{HIDDEN} is not a list of members; use ID=HOST:PORT,..., and ID=HOST:PORT{WITNESS} for a witness"
            )),
            Err(line) => Err(line),
        }
    }
}

fn member(item: &str) -> Result<(MemberId, Endpoint, Kind), String> {
    let Some((id, address)) = item.split_once('=') else {
        return Err(format!(
            "{} is not a valid member entry; use ID=HOST:PORT, as in 1=127.0.0.1:7101",
            input::quoted(item)
        ));
    };
    let number = id.trim().parse();
    let number =
        number.map_err(|_| format!("{} is not a member id; use a number, as in 1=HOST:PORT", input::quoted(id)))?;
    let (address, kind) = match address.trim().strip_suffix(WITNESS) {
        Some(address) => (address, Kind::Witness),
        None => (address, Kind::Replica),
    };
    let endpoint = address.trim().parse().map_err(|error| format!("member {number}: {error}"))?;
    Ok((MemberId(number), endpoint, kind))
}

impl fmt::Display for MemberList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (id, endpoint, kind)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            let suffix = if *kind == Kind::Witness { WITNESS } else { "" };
            write!(f, "{comma}{id}={endpoint}{suffix}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_prints_as_it_was_written_except_for_spaces_and_the_last_comma() {
        let list: MemberList = "1=a:1, 2 = b:2,3=unix:/run/c/witness,".parse().expect("a list");
        assert_eq!(list.to_string(), "1=a:1,2=b:2,3=unix:/run/c/witness");
        assert_eq!(list.0.iter().map(|(.., kind)| *kind).collect::<Vec<_>>()[1..], [Kind::Replica, Kind::Witness]);
    }

    #[test]
    fn an_invalid_list_is_rejected_with_a_one_line_reason() {
        for (list, expected) in [
            ("", "the list is empty"),
            ("127.0.0.1:1", "use ID=HOST:PORT"),
            ("one=a:1", "as in 1=HOST:PORT"),
            ("1=127.0.0.1", "use HOST:PORT"),
            ("1=a:1,1=b:2", "member 1 is in the list twice"),
            ("1=a:1,2=a:1", "members 1 and 2 have the same address"),
            ("1=a:1;2=b:2", "member 1: 'a:1;2=b:2' is not an address: it contains ';' (character 4)"),
            ("1=a:1 2=b:2", "it contains a space (character 4)"),
            ("1=http://a:1", "it is a URL"),
            ("1=a:1,,2=b:2", "item 2 of the list"),
        ] {
            let line = list.parse::<MemberList>().expect_err(list);
            assert!(line.contains(expected) && !line.contains('\n'), "{list}: {line}");
        }
    }
}
