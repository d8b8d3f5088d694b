//! Bugs that tests inject one at a time.

bug_switch::known_bugs! {
    /// An injected bug.
    pub enum Mutant {
        /// A logged change replaces the stored object, whatever their versions are (J3).
        IgnoresVersions = "ignores-versions",
        /// The owner trims its log while another client looks for its end (J5).
        TrimsWhileClosing = "trims-while-closing",
    }
}
