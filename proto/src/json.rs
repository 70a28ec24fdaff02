//! Custom JSON serializers for `api::v1`: enums by name, times as RFC 3339. Used by the attributes that `build.rs`
//! adds to the generated types.

use serde::{Serialize, Serializer};
use std::fmt::Display;

/// Serializes an enum by name, or by number if this build does not know the value.
pub(crate) fn enumeration<E, S>(value: &i32, serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Serialize,
    S: Serializer,
{
    match E::try_from(*value) {
        Ok(known) => known.serialize(serializer),
        Err(_) => serializer.serialize_i32(*value),
    }
}

/// Serializes a repeated enum by name, omitting values that this build does not know.
pub(crate) fn enumerations<E, S>(values: &[i32], serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Serialize,
    S: Serializer,
{
    serializer.collect_seq(values.iter().filter_map(|value| E::try_from(*value).ok()))
}

/// Serializes a time or duration as text, or as null if it is unset.
pub(crate) fn text<T, S>(value: &Option<T>, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Display,
    S: Serializer,
{
    match value {
        Some(value) => serializer.collect_str(value),
        None => serializer.serialize_none(),
    }
}
