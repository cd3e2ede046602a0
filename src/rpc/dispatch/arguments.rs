//! `Arguments` presents one call to the generated code, and checks the type of every value.
//!
//! Generated Rust code does not check that a field or element has the expected type. It would read the
//! bytes of a number as a string, and the remaining bytes as the next call. `Arguments` returns an
//! error for such a value before reading any of it. The value is not silently skipped, because a write
//! without a value would delete the key. `Arguments` also tracks which parts of the call are unread, so
//! that they can be skipped after an error and the connection stays usable.
//!
//! If the call has a tariff, each string and list waits for its memory before it is read.

use std::io::{self, Read};
use std::mem;

use thrift::protocol::{
    TFieldIdentifier, TInputProtocol, TListIdentifier, TMapIdentifier, TMessageIdentifier,
    TSetIdentifier, TStructIdentifier, TType,
};
use thrift::{ProtocolError, ProtocolErrorKind};

use crate::base::budget::Shortage;
use crate::rpc::binary;
use crate::rpc::call_memory::{ELEMENT, Meter, Tariff};
use crate::rpc::message::{Input, MAX_LIST, MAX_STRING};

/// A struct or container that is being read.
struct Open {
    is_struct: bool,
    /// The types of the next values. For a struct, both are the type of the field whose header was just
    /// read. For a map they are the key type and the value type, and the next value is a key if an even
    /// number of values is left.
    types: [TType; 2],
    /// The number of values left in the container, or in the current field of a struct.
    left: usize,
}

/// The arguments of one call, after its header.
pub(super) struct Arguments<'a> {
    input: &'a mut Input,
    /// The header, for the processor. None once it was read.
    header: Option<TMessageIdentifier>,
    /// What is being read, outermost first. The arguments are one struct.
    open: Vec<Open>,
    /// True if a value could not be read completely, so that the following bytes cannot be interpreted.
    is_lost: bool,
    meter: Option<Meter<'a>>,
    /// Set if the handler was not called for lack of memory, and the server has yet to send the refusal.
    pub refusal: Option<Shortage>,
}

impl<'a> Arguments<'a> {
    /// The arguments that follow `header` in `input`.
    pub fn new(
        input: &'a mut Input,
        header: TMessageIdentifier,
        tariff: Option<Tariff<'a>>,
    ) -> Arguments<'a> {
        Arguments {
            input,
            header: Some(header),
            open: vec![Open {
                is_struct: false,
                types: [TType::Struct; 2],
                left: 1,
            }],
            is_lost: false,
            meter: tariff.map(Meter::new),
            refusal: None,
        }
    }

    /// Skips the unread rest of the call, so that the next call can be read.
    ///
    /// # Errors
    /// Fails if the end of the call cannot be found or does not arrive.
    pub fn skip_rest(mut self) -> thrift::Result<()> {
        if self.is_lost {
            return Err(invalid(
                "the call is malformed, and its end cannot be found".into(),
            ));
        }
        while let Some(open) = self.open.pop() {
            for left in (1..=open.left).rev() {
                self.input.skip(open.types[left % 2])?;
            }
            if open.is_struct {
                // Skip the remaining fields as if they were a new struct that begins here.
                self.input.read_struct_end()?;
                self.input.skip(TType::Struct)?;
            }
        }
        Ok(())
    }

    /// Reads a value if it has the expected type.
    fn value<T>(
        &mut self,
        expected: TType,
        read: impl FnOnce(&mut Input) -> thrift::Result<T>,
    ) -> thrift::Result<T> {
        match self.open.last_mut().filter(|open| open.left > 0) {
            Some(open) if open.types[open.left % 2] == expected => open.left -= 1,
            Some(Open { types, left, .. }) => {
                let found = types[*left % 2];
                return Err(invalid(format!(
                    "a value has the type {found} where {expected} was expected"
                )));
            }
            None => return Err(invalid(format!("a value of type {expected} is missing"))),
        }
        self.head(read)
    }

    /// Reads from the input without a type check, and records a failure in `is_lost`.
    fn head<T>(&mut self, read: impl FnOnce(&mut Input) -> thrift::Result<T>) -> thrift::Result<T> {
        read(self.input).inspect_err(|_| self.is_lost = true)
    }

    /// Reserves memory if the call has a tariff. Blocks until there is room.
    fn reserve(
        &mut self,
        reserve: impl FnOnce(&mut Meter<'a>) -> Result<(), Shortage>,
    ) -> thrift::Result<()> {
        let Some(meter) = &mut self.meter else {
            return Ok(());
        };
        let reserved = reserve(meter);
        self.input.transport.postpone(mem::take(&mut meter.waited));
        reserved.map_err(|shortage| {
            if meter.tariff.can_refuse {
                self.input.transport.abandon();
                self.refusal = Some(shortage);
            }
            shortage.to_string().into()
        })
    }

    /// Reads a string once there is memory for it. Skips the string if there is none.
    fn read_metered_bytes(&mut self) -> thrift::Result<Vec<u8>> {
        let length = self.value(TType::String, read_length)?;
        if let Err(error) = self.reserve(|meter| meter.add(1, length)) {
            self.head(|input| skip_bytes(input, length))?;
            return Err(error);
        }
        let mut bytes = vec![0; length];
        self.head(|input| Ok(input.transport.read_exact(&mut bytes)?))?;
        Ok(bytes)
    }

    /// Begins a container of `size` elements, each of which consists of `values` values.
    fn begin(&mut self, types: [TType; 2], size: i32, values: usize) -> thrift::Result<()> {
        let size = size as usize;
        self.open.push(Open {
            is_struct: false,
            types,
            left: size * values,
        });
        if size <= MAX_LIST {
            return self.reserve(|meter| meter.add(size, ELEMENT));
        }
        Err(invalid(format!(
            "a list has {size} elements, but at most {MAX_LIST} are accepted"
        )))
    }
}

/// Methods that read one value of a type.
macro_rules! values {
    ($($read:ident: $expected:ident, $result:ty;)*) => {$(
        fn $read(&mut self) -> thrift::Result<$result> {
            self.value(TType::$expected, |input| input.$read())
        }
    )*};
}

/// Methods that read what is not a value.
macro_rules! heads {
    ($($read:ident: $result:ty;)*) => {$(
        fn $read(&mut self) -> thrift::Result<$result> {
            self.head(|input| input.$read())
        }
    )*};
}

/// Methods that end a struct or container.
macro_rules! ends {
    ($($end:ident)*) => {$(
        fn $end(&mut self) -> thrift::Result<()> {
            self.open.pop();
            self.head(|input| input.$end())
        }
    )*};
}

impl TInputProtocol for Arguments<'_> {
    values! {
        read_bool: Bool, bool;
        skip_binary: String, ();
        read_i8: I08, i8;
        read_i16: I16, i16;
        read_i32: I32, i32;
        read_i64: I64, i64;
        read_double: Double, f64;
        read_uuid: Uuid, uuid::Uuid;
    }
    heads! { read_message_end: (); read_field_end: (); read_byte: u8; }
    ends! { read_list_end read_set_end read_map_end }

    fn read_message_begin(&mut self) -> thrift::Result<TMessageIdentifier> {
        let again = || invalid("the message header has already been read".into());
        self.header.take().ok_or_else(again)
    }

    fn read_bytes(&mut self) -> thrift::Result<Vec<u8>> {
        if self.meter.is_some() {
            return self.read_metered_bytes();
        }
        self.value(TType::String, |input| input.read_bytes())
    }

    fn read_struct_end(&mut self) -> thrift::Result<()> {
        self.open.pop();
        self.head(|input| input.read_struct_end())?;
        // The handler runs once the outermost struct has ended.
        if self.open.len() == 1 {
            self.reserve(Meter::finish)?;
        }
        Ok(())
    }

    fn read_string(&mut self) -> thrift::Result<String> {
        // Text that is not UTF-8 is an error after all of it was read.
        Ok(String::from_utf8(self.read_bytes()?)?)
    }

    fn read_struct_begin(&mut self) -> thrift::Result<Option<TStructIdentifier>> {
        let begun = self.value(TType::Struct, |input| input.read_struct_begin())?;
        self.open.push(Open {
            is_struct: true,
            types: [TType::Stop; 2],
            left: 0,
        });
        Ok(begun)
    }

    fn read_field_begin(&mut self) -> thrift::Result<TFieldIdentifier> {
        let (field_type, id) = self.head(read_field_header)?;
        if field_type != TType::Stop
            && let Some(open) = self.open.last_mut()
        {
            (open.types, open.left) = ([field_type; 2], 1);
        }
        Ok(TFieldIdentifier {
            name: None,
            field_type,
            id,
        })
    }

    fn read_list_begin(&mut self) -> thrift::Result<TListIdentifier> {
        let list = self.value(TType::List, |input| input.read_list_begin())?;
        self.begin([list.element_type; 2], list.size, 1)?;
        Ok(list)
    }

    fn read_set_begin(&mut self) -> thrift::Result<TSetIdentifier> {
        let set = self.value(TType::Set, |input| input.read_set_begin())?;
        self.begin([set.element_type; 2], set.size, 1)?;
        Ok(set)
    }

    fn read_map_begin(&mut self) -> thrift::Result<TMapIdentifier> {
        let map = self.value(TType::Map, |input| input.read_map_begin())?;
        let types = [map.key_type, map.value_type].map(|found| found.unwrap_or(TType::Stop));
        self.begin(types, map.size, 2)?;
        Ok(map)
    }
}

/// Returns the type and the id of the next field. Passing the whole identifier on would take longer than reading it.
#[inline]
fn read_field_header(input: &mut Input) -> thrift::Result<(TType, Option<i16>)> {
    // Nearly all fields in a batch of writes have these types, for which the Thrift crate takes twice as long.
    let field_type = match input.transport.buffered().first() {
        Some(&binary::I64) => TType::I64,
        Some(&binary::STRING) => TType::String,
        Some(&binary::STRUCT) => TType::Struct,
        Some(&binary::BOOL) => TType::Bool,
        _ => {
            return input
                .read_field_begin()
                .map(|field| (field.field_type, field.id));
        }
    };
    let mut id = [0; 2];
    input.transport.read_exact(&mut [0])?;
    input.transport.read_exact(&mut id)?;
    Ok((field_type, Some(i16::from_be_bytes(id))))
}

#[inline(never)] // The buffer of `io::copy` would otherwise enlarge the stack of every connection.
fn skip_bytes(input: &mut Input, length: usize) -> thrift::Result<u64> {
    let mut bytes = (&mut input.transport).take(length as u64);
    Ok(io::copy(&mut bytes, &mut io::sink())?)
}

/// Reads the length of a string, and checks it as the Thrift crate does.
fn read_length(input: &mut Input) -> thrift::Result<usize> {
    let announced = input.read_i32()?;
    let kind = match usize::try_from(announced) {
        Ok(length @ ..=MAX_STRING) => return Ok(length),
        Ok(_) => ProtocolErrorKind::SizeLimit,
        Err(_) => ProtocolErrorKind::NegativeSize,
    };
    let message = format!("a string has {announced} bytes, but 0 to {MAX_STRING} are accepted");
    Err(ProtocolError::new(kind, message).into())
}

fn invalid(message: String) -> thrift::Error {
    ProtocolError::new(ProtocolErrorKind::InvalidData, message).into()
}
