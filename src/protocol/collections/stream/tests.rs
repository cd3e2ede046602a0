use std::ops::Range;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::protocol::collections::{Collection, Kind, display};

fn sample() -> Collection<'static> {
    let mut records = Collection::empty(Kind::Stream);
    let (mut stream, id) = (StreamEditor(&mut records), Id::new(1, 2));
    let (consumer, date, count) = (&b"c"[..], 7, 3);
    stream.append(id, &["f", "v"]).unwrap();
    stream
        .set_delivery(
            b"g",
            id,
            Delivery {
                consumer,
                date,
                count,
            },
        )
        .unwrap();
    stream
        .set_consumer(
            b"g",
            consumer,
            Consumer {
                seen_at: 8,
                active_at: None,
            },
        )
        .unwrap();
    stream
        .set_group(
            b"g",
            Group {
                last_delivered: id,
                entries_read: Some(1),
            },
        )
        .unwrap();
    records
}

#[test]
fn the_records_of_a_stream_keep_their_bytes() {
    let [id, zero] = [1 << 64 | 2, 0_u128].map(|number| format!("{number:032x}"));
    let [one, three, seven, eight, unknown] =
        [1, 3, 7, 8, -1_i64].map(|number| format!("{number:016x}"));
    let (group, consumer) = ("0000000167", "0000000163");
    let expected = [
        format!("00{id}{one}{zero}"),
        format!("01{group}{id}{one}"),
        format!("02{group}{consumer}{eight}{unknown}"),
        format!("03{group}{id}{seven}{three}{consumer}"),
        format!("04{group}{consumer}{id}"),
        format!("05{id}01660176"),
    ];
    let records = sample();
    assert_eq!(
        Vec::from_iter(records.iter().map(|record| hex::encode(record.name))),
        expected
    );
    assert_eq!(records.encode().unwrap()[16..18], [5, 1]);
}

/// Strings of the bytes 0, 1 and 255. They are the digits of one number, because a strategy for each byte is slow.
fn similar_bytes(lengths: Range<u32>) -> impl Strategy<Value = Vec<u8>> {
    let byte = |number: u32, place| [0, 1, 255][(number / 3_u32.pow(place) % 3) as usize];
    (lengths, any::<u32>())
        .prop_map(move |(length, number)| (0..length).map(|place| byte(number, place)).collect())
}

proptest! {
    #[test]
    fn a_large_stream_finds_the_same_records_as_a_flat_one(
        mut records in vec(similar_bytes(0..11), 1..3_000),
        keys in vec(similar_bytes(1..11), 50),
    ) {
        records.sort();
        let mut large = Collection::empty(Kind::Stream);
        records.iter().enumerate().for_each(|(at, record)| large.insert(at, record).unwrap());
        large.as_large().unwrap();
        for key in keys {
            prop_assert_eq!(large.seek(&key), records.partition_point(|record| *record < key));
        }
    }

    /// A Thrift client can write any records.
    #[test]
    fn foreign_records_cause_no_panic(mutations in vec((0..6_usize, 0..6_usize, 0..45_usize, any::<Option<u8>>()), 1..4)) {
        let mut records = sample();
        for (from, to, at, byte) in mutations {
            let mut record = records.get(from).name.to_vec();
            match (byte, record.get_mut(at)) {
                (Some(byte), Some(old)) => *old = byte,
                _ => record.truncate(at),
            }
            records.remove_range(from..from + 1).unwrap();
            records.insert(to, &record).unwrap();
        }
        let (shown, mut stream) = (display::line(&records.clone()), StreamEditor(&mut records));
        let length = stream.read().len();
        prop_assert!(shown.starts_with("stream") && length <= 6);
        prop_assert!(stream.read().groups().count() + stream.read().pending(b"g", ALL_IDS).count() <= 12);
        let _ = (stream.trim(length), stream.append(Id::MAX, &["f", "v"]), stream.remove_consumer(b"g", b"c"));
        let _ = (stream.remove_group(b"g"), stream.delete(Id::MAX));
    }
}
