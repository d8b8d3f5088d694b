//! Repeated acquisitions of a cached lock need no mutex.

use super::*;

#[test]
fn finishing_a_guard_keeps_the_loan_like_a_drop() {
    script(|mut script| {
        script.hold_lock(5);
        // Counts the mutex and atomic operations in the last of three acquisitions.
        let mut operations = |end: fn(LockGuard)| {
            let counts = [(); 3].map(|()| {
                let before = shuttle::current::context_switches();
                for guard in script.guards.remove(&'a').expect("the cached lock") {
                    end(guard);
                }
                let count = shuttle::current::context_switches() - before;
                script.acquire(Exclusive, 'a');
                count
            });
            counts[2]
        };
        assert_eq!(operations(|guard| drop(guard.finish())), operations(drop));
    });
}
