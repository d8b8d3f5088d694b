//! The names of an enum's variants. They come from its `Deserialize` implementation, so there is no list that could
//! miss a new one.

use serde::Serialize;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, Error};

/// The error for an unknown variant, which carries the names of the known ones.
#[derive(Debug, thiserror::Error)]
#[error("expected one of {0:?}")]
struct Expected(&'static [&'static str]);

impl Error for Expected {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        panic!("the type is not an enum: {message}")
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Expected(expected)
    }
}

/// The names, in declaration order.
pub(super) fn names<T: DeserializeOwned>() -> &'static [&'static str] {
    T::deserialize(StrDeserializer::<Expected>::new("")).err().expect("no variant has the empty name").0
}

pub(super) fn name_of<T: Serialize + DeserializeOwned>(value: &T) -> &'static str {
    let bytes = postcard::to_vec(value).expect("an op can be encoded");
    let (index, _) = postcard::take_from_bytes::<usize>(&bytes).expect("an enum begins with its variant");
    names::<T>()[index]
}
