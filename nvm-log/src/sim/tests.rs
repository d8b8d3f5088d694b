//! Tests for the simulated media themselves.

use super::*;

/// Writes, flushes and resizes all media, leaving some data unflushed at the end.
fn run_workload(disk: &SimDisk) {
    let Media { mut store, areas: [mut a, _] } = disk.media();
    let fill = |medium: &mut Sim, offset: u64, byte: u8| medium.write(offset, &[byte; 20]).expect("within");
    store.resize(64).expect("room");
    a.resize(24).expect("room");
    fill(&mut store, 3, 1);
    store.flush().expect("flushed");
    fill(&mut store, 10, 2);
    fill(&mut a, 0, 3);
    store.flush().expect("flushed");
    a.resize(64).expect("room");
    fill(&mut a, 30, 4);
    fill(&mut store, 5, 5);
    fill(&mut store, 12, 6);
}

#[test]
fn a_disk_without_history_loses_power_like_one_with_it() {
    let whole = SimDisk::new(8, Images::default());
    run_workload(&whole);
    let point = whole.crash_at(whole.events());
    for choice in 0..1 << point.pieces() {
        let disk = SimDisk::without_history(8);
        run_workload(&disk);
        assert_eq!((disk.unflushed_pieces(), disk.visible()), (point.pieces(), whole.visible()));
        disk.lose_power(|piece| choice >> piece & 1 == 1);
        assert_eq!(disk.visible(), point.image(|piece| choice >> piece & 1 == 1), "pieces {choice:b}");
        assert_eq!((disk.unflushed_pieces(), disk.crash_at(0).durable), (0, disk.visible()));
    }
}

#[test]
fn operations_fail_after_the_given_number_until_failures_are_cleared() {
    let disk = SimDisk::without_history(8);
    let mut store = disk.media().store;
    store.resize(8).expect("room");
    disk.fail_after(1, io::ErrorKind::StorageFull, 2);
    assert!(store.write(0, &[1; 8]).is_ok());
    for _ in 0..2 {
        assert_eq!(store.write(0, &[2; 8]).expect_err("fails").kind(), io::ErrorKind::StorageFull);
    }
    assert!(store.flush().is_err());
    assert_eq!(disk.visible()[0], [2, 2, 1, 1, 1, 1, 1, 1]);
    assert!(disk.clear_failures() && store.flush().is_ok());
}

#[test]
fn on_a_full_disk_no_medium_grows_but_data_can_be_overwritten() {
    let disk = SimDisk::without_history(8);
    let mut store = disk.media().store;
    store.resize(8).expect("room");
    disk.set_full(true);
    assert_eq!(store.resize(9).expect_err("full").kind(), io::ErrorKind::StorageFull);
    assert!(store.write(0, &[1; 8]).is_ok() && store.flush().is_ok() && store.resize(4).is_ok());
    disk.set_full(false);
    assert!(store.resize(9).is_ok());
}

#[test]
fn an_unreadable_page_fails_until_it_is_overwritten_as_a_whole() {
    let disk = SimDisk::without_history(8);
    let mut store = disk.media().store;
    store.resize(3 * 4096).expect("room");
    disk.make_unreadable(0, 4100..4101);
    let read = |at| disk.media().store.read(at, &mut [0; 8]).map_err(|error| error.raw_os_error());
    let unreadable = Some(rustix::io::Errno::IO.raw_os_error());
    assert_eq!([0, 4088, 4092, 8184, 8192].map(read), [Ok(()), Ok(()), Err(unreadable), Err(unreadable), Ok(())]);
    assert!(store.write(4096, &[1; 4095]).is_err() && store.write(0, &[1; 4096]).is_ok());
    assert!(store.write(4000, &[1; 5000]).is_ok() && read(4096).is_ok());
}
