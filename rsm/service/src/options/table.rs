//! An application's settings table.
//!
//! Each row is a flag (`--data-dir`), an environment variable (`DATA_DIR`, prefixed with [`Program::variables`]) and a
//! key in the configuration file (`data-dir`). A setting that no source provides stays `None`.

use std::ffi::OsStr;
use std::fmt::Display;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{OsStringValueParser, TypedValueParser};
use serde::de::{Deserialize, Deserializer, Error};
use wire::input::{self, or_variable};

use crate::{Collector, CommonSettings, LogFormat, MemberList, Program};

/// Declares a [`SettingsTable`]. Each row has the help text and attributes for clap, a name, and a type that is a
/// [`Setting`].
///
/// An application's table `includes` the [`CommonSettings`] as a field. The fields in `flags_only` have neither an
/// environment variable nor a key in the configuration file.
#[macro_export]
macro_rules! settings {
    (
        $(#[$($table_attribute:tt)*])*
        $visibility:vis struct $table:ident $(includes $common:ident)? {
            $($(#[$($attribute:tt)*])* $name:ident: $type:ident,)*
        }
        $(flags_only { $($flags:tt)* })?
    ) => {
        $(#[$($table_attribute)*])*
        #[derive(Clone, Debug, Default, clap::Args)]
        $visibility struct $table {
            $(#[command(flatten)] $visibility $common: $crate::CommonSettings,)?
            $($(#[$($attribute)*])* $visibility $name: Option<$type>,)*
            $($($flags)*)?
        }

        impl $crate::SettingsTable for $table {
            fn common(&self) -> &$crate::CommonSettings {
                &self$(.$common)?
            }

            fn fill(&mut self, source: &mut impl $crate::SettingsSource) -> Result<(), String> {
                $($crate::SettingsTable::fill(&mut self.$common, source)?;)?
                $(source.fill(stringify!($name), &mut self.$name)?;)*
                Ok(())
            }
        }
    };
}

/// All of an application's settings. Declare it with [`settings!`], or use [`CommonSettings`] if there are no others.
pub trait SettingsTable {
    /// Returns the settings common to all applications.
    fn common(&self) -> &CommonSettings;

    /// Takes each missing setting from the source.
    ///
    /// # Errors
    /// Fails if the source has an invalid value.
    fn fill(&mut self, source: &mut impl SettingsSource) -> Result<(), String>;
}

/// The environment, or the configuration file.
pub trait SettingsSource {
    /// Sets `setting` if it is missing and this source has it. `name` is the name of its row.
    ///
    /// # Errors
    /// Fails if the value is invalid, with a one-line message that says where it is and what to write instead.
    fn fill<T: Setting>(&mut self, name: &str, setting: &mut Option<T>) -> Result<(), String>;
}

/// An application's environment variables. A variable is not read if its setting already has a value.
pub(crate) struct Variables<'a>(pub(crate) &'a Program);

impl SettingsSource for Variables<'_> {
    fn fill<T: Setting>(&mut self, name: &str, setting: &mut Option<T>) -> Result<(), String> {
        *setting = or_variable(setting.take(), &self.0.variable(&name.to_uppercase()), T::from_variable)?;
        Ok(())
    }
}

/// The type of a setting. By default, a variable and a string in the file have the same form as the flag's value.
pub trait Setting: FromStr<Err: Display> {
    /// Whether the file has it as a number or a boolean. These may be in quotes, because templates quote every value.
    const IS_NUMBER_OR_BOOLEAN: bool = false;

    /// Parses an environment variable's value.
    ///
    /// # Errors
    /// Fails if the value is invalid.
    fn from_variable(value: &OsStr) -> Result<Self, String> {
        input::text(value)
    }

    /// Parses a value in the configuration file.
    ///
    /// # Errors
    /// Fails if the value is invalid.
    fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        String::deserialize(value)?.parse().map_err(D::Error::custom)
    }
}

impl Setting for Collector {}
impl Setting for LogFormat {}
impl Setting for MemberList {}
impl Setting for String {}
impl Setting for rsm::Durability {}
impl Setting for wire::Endpoint {}

impl Setting for PathBuf {
    fn from_variable(value: &OsStr) -> Result<Self, String> {
        input::path(value)
    }

    fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        input::path(String::deserialize(value)?.as_ref()).map_err(D::Error::custom)
    }
}

/// The parser for flags that take a path.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().try_map(|value| input::path(&value))
}

macro_rules! numbers_and_booleans {
    ($($type:ty),*) => {
        $(impl Setting for $type {
            const IS_NUMBER_OR_BOOLEAN: bool = true;

            fn from_file<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
                Self::deserialize(value)
            }
        })*
    };
}

numbers_and_booleans!(bool, u16, u64, usize, NonZeroUsize);
