//! Inputs of several shapes and any size. The peer and `counted` share this file.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use chrono::{DateTime, TimeDelta, Utc};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A type that is both the input and the result of a call.
pub(crate) trait Shape: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Creates a value with this many parts.
    fn with_parts(parts: u32) -> Self;

    /// Returns the number of parts, which is a cheap check of a result.
    fn parts(&self) -> usize;

    /// Returns the smallest value whose JSON has at least about `bytes` bytes.
    fn with_bytes(bytes: usize) -> Self {
        let is_short = |parts| serde_json::to_vec(&Self::with_parts(parts)).is_ok_and(|json| json.len() < bytes);
        let mut parts = 1;
        while is_short(parts) {
            parts += 1 + parts / 64;
        }
        Self::with_parts(parts)
    }
}

/// A list of small structs.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Order {
    customer: String,
    items: Vec<Item>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Item {
    sku: String,
    name: String,
    quantity: u32,
    price: f64,
    taxable: bool,
}

impl Shape for Order {
    fn with_parts(parts: u32) -> Self {
        let item = |number: u32| Item {
            sku: format!("SKU-{:06}", number * 7919 % 1_000_000),
            name: format!("Garden article number {number}"),
            quantity: 1 + number % 12,
            price: f64::from(199 + number * 37 % 9000) / 100.0,
            taxable: !number.is_multiple_of(3),
        };
        Self { customer: "customer-1042".into(), items: (0..parts).map(item).collect() }
    }

    fn parts(&self) -> usize {
        self.items.len()
    }
}

/// Threads of replies, each up to twenty levels deep.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Threads(Vec<Comment>);

#[derive(Clone, Serialize, Deserialize)]
struct Comment {
    id: u32,
    author: String,
    reply: Option<Box<Self>>,
}

impl Shape for Threads {
    fn with_parts(parts: u32) -> Self {
        let comment =
            |reply: Option<_>, id| Some(Comment { id, author: format!("user-{id}"), reply: reply.map(Box::new) });
        Self((0..parts).step_by(20).filter_map(|first| (first..parts.min(first + 20)).fold(None, comment)).collect())
    }

    fn parts(&self) -> usize {
        self.0.len()
    }
}

/// An unsorted map. Its order is the same in each round, because the peer compares the bytes of an input.
pub(crate) type Stock = HashMap<String, u32, BuildHasherDefault<DefaultHasher>>;

impl Shape for Stock {
    fn with_parts(parts: u32) -> Self {
        (0..parts).map(|number| (format!("warehouse-{number}"), number * 31 % 1000)).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// One long string, with a line break now and then.
impl Shape for String {
    fn with_parts(parts: u32) -> Self {
        let sentence =
            |number: u32| ["The parcel left the depot at noon. ", "It has arrived.\n"][usize::from(number % 8 == 7)];
        (0..parts).map(sentence).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// Bytes, which JSON writes as a list of numbers.
impl Shape for Vec<u8> {
    fn with_parts(parts: u32) -> Self {
        (0..parts).map(|number| number.wrapping_mul(0x9e37_79b9).to_be_bytes()[0]).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// Bytes that MessagePack stores as they are.
impl Shape for Bytes {
    fn with_parts(parts: u32) -> Self {
        Vec::<u8>::with_parts(parts).into()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// An embedding.
impl Shape for Vec<f32> {
    fn with_parts(parts: u32) -> Self {
        (0..parts).map(|number| f32::from_bits(0x3c00_0000 | (number.wrapping_mul(0x9e37_79b9) >> 7))).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// Dates, which take long to format.
impl Shape for Vec<DateTime<Utc>> {
    fn with_parts(parts: u32) -> Self {
        let date =
            |number| DateTime::UNIX_EPOCH + TimeDelta::milliseconds(1_800_000_000_000 + i64::from(number) * 7919);
        (0..parts).map(date).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// An untagged enum, which is decoded by trying each variant.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Cell {
    Flag(bool),
    Number(f64),
    Link { id: u32, name: String },
    Text(String),
}

impl Shape for Vec<Cell> {
    fn with_parts(parts: u32) -> Self {
        let cell = |id: u32| match id % 4 {
            0 => Cell::Link { id, name: format!("order {id}") },
            1 => Cell::Text(format!("note {id}")),
            2 => Cell::Number(f64::from(id) / 4.0),
            _ => Cell::Flag(true),
        };
        (0..parts).map(cell).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}

/// An unsorted set, whose order is fixed like that of [`Stock`].
pub(crate) type Tags = HashSet<String, BuildHasherDefault<DefaultHasher>>;

impl Shape for Tags {
    fn with_parts(parts: u32) -> Self {
        (0..parts).map(|number| format!("sku-{:x}", number.wrapping_mul(0x9e37_79b9))).collect()
    }

    fn parts(&self) -> usize {
        self.len()
    }
}
