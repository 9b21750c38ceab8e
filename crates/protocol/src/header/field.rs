//! How one header field is read and written, and the macro that declares header structs.

use crate::decimal::parse_i64;
use crate::error::HeaderError;
use crate::ext_fields::{ExtFields, Span};
use crate::text::Text;

/// In an error.
const SHOWN_CHARS_MAX: usize = 64;

pub(crate) trait FieldValue: Sized {
    /// What an error says was expected.
    const EXPECTED: &'static str;

    fn read(fields: &ExtFields, span: Span) -> Option<Self>;
    fn write(&self, key: &'static str, fields: &mut ExtFields);
}

/// A header field: mandatory unless it is an `Option`.
pub(crate) trait Field: Sized {
    fn load(key: &'static str, fields: &ExtFields) -> Result<Self, HeaderError>;
    fn store(&self, key: &'static str, fields: &mut ExtFields);
}

impl<T: FieldValue> Field for T {
    fn load(key: &'static str, fields: &ExtFields) -> Result<Self, HeaderError> {
        load_optional(key, fields)?.ok_or(HeaderError::Missing { field: key })
    }

    fn store(&self, key: &'static str, fields: &mut ExtFields) {
        self.write(key, fields);
    }
}

impl<T: FieldValue> Field for Option<T> {
    fn load(key: &'static str, fields: &ExtFields) -> Result<Self, HeaderError> {
        load_optional(key, fields)
    }

    fn store(&self, key: &'static str, fields: &mut ExtFields) {
        if let Some(value) = self {
            value.write(key, fields);
        }
    }
}

fn load_optional<T: FieldValue>(key: &'static str, fields: &ExtFields) -> Result<Option<T>, HeaderError> {
    fields.value_span(key).map(|span| read_span(key, fields, span)).transpose()
}

#[inline]
pub(crate) fn read_span<T: FieldValue>(
    key: &'static str,
    fields: &ExtFields,
    span: Span,
) -> Result<T, HeaderError> {
    T::read(fields, span).ok_or_else(|| invalid(key, fields.bytes(span), T::EXPECTED))
}

#[cold]
fn invalid(field: &'static str, value: &[u8], expected: &'static str) -> HeaderError {
    let value = String::from_utf8_lossy(value).chars().take(SHOWN_CHARS_MAX).collect();
    HeaderError::Invalid { field, value, expected }
}

impl FieldValue for Text {
    const EXPECTED: &'static str = "text";

    fn read(fields: &ExtFields, span: Span) -> Option<Self> {
        Some(fields.text(span))
    }

    fn write(&self, key: &'static str, fields: &mut ExtFields) {
        fields.insert(key, self);
    }
}

impl FieldValue for i32 {
    const EXPECTED: &'static str = "a 32-bit integer";

    fn read(fields: &ExtFields, span: Span) -> Option<Self> {
        parse_i64(fields.bytes(span)).and_then(|value| Self::try_from(value).ok())
    }

    fn write(&self, key: &'static str, fields: &mut ExtFields) {
        fields.insert_i64(key, i64::from(*self));
    }
}

impl FieldValue for i64 {
    const EXPECTED: &'static str = "a 64-bit integer";

    fn read(fields: &ExtFields, span: Span) -> Option<Self> {
        parse_i64(fields.bytes(span))
    }

    fn write(&self, key: &'static str, fields: &mut ExtFields) {
        fields.insert_i64(key, *self);
    }
}

/// As `Boolean.parseBoolean`: `true` in any case is true, everything else (C++ sends `0` and `1`) is false.
impl FieldValue for bool {
    const EXPECTED: &'static str = "true or false";

    fn read(fields: &ExtFields, span: Span) -> Option<Self> {
        Some(fields.bytes(span).eq_ignore_ascii_case(b"true"))
    }

    fn write(&self, key: &'static str, fields: &mut ExtFields) {
        fields.insert_bool(key, *self);
    }
}

/// Which of several messages with the same store time a search by timestamp returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum BoundaryType {
    /// The first.
    #[default]
    Lower,
    /// The last.
    Upper,
}

impl FieldValue for BoundaryType {
    const EXPECTED: &'static str = "LOWER or UPPER";

    /// Source: RocketMQ `BoundaryType.getType`: anything but `upper` is `lower`.
    fn read(fields: &ExtFields, span: Span) -> Option<Self> {
        let is_upper = fields.bytes(span).eq_ignore_ascii_case(b"upper");
        Some(if is_upper { Self::Upper } else { Self::Lower })
    }

    fn write(&self, key: &'static str, fields: &mut ExtFields) {
        fields.insert(key, if *self == Self::Upper { "UPPER" } else { "LOWER" });
    }
}

/// Makes header structs with their codec: `name: Type => "wireName"`, or `name: Type => "wireName" or default`.
macro_rules! headers {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $kind:ty => $key:literal $(or $default:expr)?,)* })*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone, PartialEq, Default)]
            pub struct $name {
                $(
                    #[doc = concat!("`", $key, "`")]
                    $(#[$field_doc])*
                    pub $field: $kind,
                )*
            }

            impl $crate::command::Header for $name {
                fn decode(fields: &$crate::ext_fields::ExtFields) -> Result<Self, $crate::error::HeaderError> {
                    let _ = fields;
                    Ok(Self { $($field: $crate::header::field::headers!(@load fields $key $kind, $($default)?),)* })
                }

                fn encode(&self, fields: &mut $crate::ext_fields::ExtFields) {
                    let _ = &fields;
                    $($crate::header::field::Field::store(&self.$field, $key, fields);)*
                }
            }
        )*
    };
    (@load $fields:ident $key:literal $kind:ty,) => {
        <$kind as $crate::header::field::Field>::load($key, $fields)?
    };
    (@load $fields:ident $key:literal $kind:ty, $default:expr) => {
        <Option<$kind> as $crate::header::field::Field>::load($key, $fields)?.unwrap_or($default)
    };
}

pub(crate) use headers;
