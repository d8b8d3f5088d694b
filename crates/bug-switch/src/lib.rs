//! The list of a crate's injected bugs, which tests switch on one at a time.
//!
//! A *mutant* is a bug that we inject on purpose, to check that the tests catch it. The code that implements one is
//! guarded by `mutant::is`, which always returns false in a normal build.
//!
//! Each crate with cores has a module `mutant` with such a list. A switch exists only in tests and
//! with that crate's feature `mutants`. It has an effect on one thread, so a simulator on one thread
//! switches a bug on for all of its members, and other tests are not affected.
#![forbid(unsafe_code)]

/// Defines the enum `Mutant`, the lists `ALL` and `MUTANTS`, and `is`, `switch_on`, `switch_on_in_process` and `with`.
///
/// A bug with a name can be selected on the simulator's command line. If the enum is followed by
/// `also FUNCTION;`, each switch calls this function too.
///
/// ```
/// bug_switch::known_bugs! {
///     /// An injected bug.
///     pub enum Mutant {
///         /// The log is not flushed.
///         ForgetsToFlush = "forgets-to-flush",
///         /// The checksum is not verified.
///         TrustsData,
///     }
/// }
///
/// assert_eq!(MUTANTS, [("forgets-to-flush", Mutant::ForgetsToFlush)]);
/// assert!(!is(Mutant::TrustsData));
/// ```
#[macro_export]
macro_rules! known_bugs {
    (
        $(#[$meta:meta])*
        $visibility:vis enum Mutant { $($(#[$description:meta])* $bug:ident $(= $name:literal)?,)* }
        $(also $also:path;)?
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum Mutant { $($(#[$description])* $bug,)* }

        /// All injected bugs.
        #[allow(dead_code, reason = "not every crate's tests use the list")]
        $visibility const ALL: &[Mutant] = &[$(Mutant::$bug,)*];

        /// The injected bugs that have a name on the command line.
        #[allow(dead_code, reason = "not every crate has such bugs")]
        $visibility const MUTANTS: &[(&str, Mutant)] = &[$($(($name, Mutant::$bug),)?)*];

        #[cfg(any(test, feature = "mutants"))]
        static BUG_OF_PROCESS: ::std::sync::OnceLock<Mutant> = ::std::sync::OnceLock::new();

        #[cfg(any(test, feature = "mutants"))]
        ::std::thread_local! {
            static BUG: ::std::cell::Cell<Option<Mutant>> = ::std::cell::Cell::new(BUG_OF_PROCESS.get().copied());
        }

        /// Lets all threads begin with this bug. A program for tests calls it once, before it runs any core.
        /// It does not call the function after `also`.
        #[cfg(any(test, feature = "mutants"))]
        #[allow(dead_code, reason = "not every crate's bugs are tested in real processes")]
        $visibility fn switch_on_in_process(bug: Mutant) {
            assert!(BUG_OF_PROCESS.set(bug).is_ok(), "a process has at most one injected bug");
        }

        /// Switches the bug on for this thread. `None` switches it off.
        #[cfg(any(test, feature = "mutants"))]
        $visibility fn switch_on(bug: Option<Mutant>) {
            BUG.set(bug);
            $($also(bug);)?
        }

        /// Runs a function with the bug, and switches the bug off afterwards, even after a panic.
        #[cfg(any(test, feature = "mutants"))]
        $visibility fn with<R>(bug: Mutant, run: impl FnOnce() -> R) -> R {
            struct Off;
            impl Drop for Off {
                fn drop(&mut self) {
                    switch_on(None);
                }
            }
            let _off = Off;
            switch_on(Some(bug));
            run()
        }

        /// Whether the bug is switched on for this thread.
        #[cfg(any(test, feature = "mutants"))]
        #[inline]
        pub(crate) fn is(bug: Mutant) -> bool {
            BUG.get() == Some(bug)
        }

        /// Whether the bug is switched on: never in a normal build.
        #[cfg(not(any(test, feature = "mutants")))]
        #[inline]
        pub(crate) const fn is(_: Mutant) -> bool {
            false
        }
    };
}

#[cfg(test)]
mod tests {
    known_bugs! {
        pub(crate) enum Mutant {
            ForgetsToFlush,
        }
    }

    #[test]
    fn a_bug_is_off_after_a_panic_and_in_other_threads() {
        let bug = Mutant::ForgetsToFlush;
        assert!(std::panic::catch_unwind(|| with(bug, || assert!(!is(bug)))).is_err());
        assert!(!is(bug));
        with(bug, || std::thread::scope(|threads| drop(threads.spawn(|| assert!(!is(bug))))));
    }
}
