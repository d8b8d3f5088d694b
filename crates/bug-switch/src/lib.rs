//! The list of a crate's injected bugs, which tests switch on one at a time.
//!
//! A *mutant* is a bug that we inject on purpose, to prove that a checker can fail. Most are wrappers in test code and
//! need no switch. This crate is for the few that have to act inside a core, where they are guarded by `mutant::is`,
//! which always returns false in a normal build.
//!
//! The switch is only compiled in tests, or with the `mutants` feature of the crate that defines the list. It is per
//! thread, so a single-threaded simulator enables a bug for all of its members without affecting other tests.
#![forbid(unsafe_code)]

/// Defines the enum `Mutant`, the list `MUTANTS`, and the functions `is`, `switch_on` and `switch_on_in_process`.
///
/// Each bug has a name for the command lines of the simulator and the model checker.
///
/// ```
/// bug_switch::injected_bugs! {
///     /// An injected bug.
///     pub enum Mutant {
///         /// The log is not flushed.
///         ForgetsToFlush = "forgets-to-flush",
///     }
/// }
///
/// assert_eq!(MUTANTS, [("forgets-to-flush", Mutant::ForgetsToFlush)]);
/// assert!(!is(Mutant::ForgetsToFlush));
/// ```
#[macro_export]
macro_rules! injected_bugs {
    (
        $(#[$meta:meta])*
        $visibility:vis enum Mutant { $($(#[$description:meta])* $bug:ident = $name:literal,)* }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum Mutant { $($(#[$description])* $bug,)* }

        /// All injected bugs, with their names on the command line.
        #[allow(dead_code, reason = "not every crate's tests use the list")]
        $visibility const MUTANTS: &[(&str, Mutant)] = &[$(($name, Mutant::$bug),)*];

        #[cfg(any(test, feature = "mutants"))]
        static PROCESS_BUG: ::std::sync::OnceLock<Mutant> = ::std::sync::OnceLock::new();

        #[cfg(any(test, feature = "mutants"))]
        ::std::thread_local! {
            static BUG: ::std::cell::Cell<Option<Mutant>> = ::std::cell::Cell::new(PROCESS_BUG.get().copied());
        }

        /// Enables this bug by default on all threads. A test binary calls it once, before running any core.
        #[cfg(any(test, feature = "mutants"))]
        #[allow(dead_code, reason = "not every crate's bugs are tested in real processes")]
        $visibility fn switch_on_in_process(bug: Mutant) {
            assert!(PROCESS_BUG.set(bug).is_ok(), "a process has at most one injected bug");
        }

        /// Switches the bug on for this thread. `None` switches it off.
        #[cfg(any(test, feature = "mutants"))]
        $visibility fn switch_on(bug: Option<Mutant>) {
            BUG.set(bug);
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
    injected_bugs! {
        pub(crate) enum Mutant {
            ForgetsToFlush = "forgets-to-flush",
        }
    }

    #[test]
    fn an_injected_bug_is_active_only_in_the_thread_that_enabled_it() {
        let bug = Mutant::ForgetsToFlush;
        switch_on(Some(bug));
        assert!(is(bug));
        std::thread::scope(|threads| drop(threads.spawn(|| assert!(!is(bug)))));
        switch_on(None);
        assert!(!is(bug));
    }
}
