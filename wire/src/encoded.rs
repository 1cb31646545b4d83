//! A macro that defines a message together with its encoding.
//!
//! Decoding is inlined, here and in its callers. Otherwise each level of a nested message copies
//! the result of the level below.

/// Defines structs and enums with their encoding:
///
/// ```text
/// encoded! {
///     pub enum Place {
///         Unknown = 1,
///         Known { node: NodeId, client_addr: String as Address } = 2,
///     }
/// }
/// ```
///
/// This is ordinary Rust with two additions. `= 2` is the code of a variant, its first byte.
/// `as Address` names the `Field` that encodes a `String` here; by default that is the type itself.
/// Fields are written in the order of their declaration.
///
/// With `extern` instead of `pub` the type is defined elsewhere, and its fields are only repeated
/// here.
macro_rules! encoded {
    () => {};

    ($(#[$meta:meta])* pub struct $name:ident $(<$life:lifetime>)? {
        $($(#[$doc:meta])* pub $field:ident: $type:ty $(as $as:ty)?,)*
    } $($more:tt)*) => {
        $(#[$meta])*
        pub struct $name $(<$life>)? { $($(#[$doc])* pub $field: $type,)* }
        encoded! { extern struct $name $(<$life>)? { $($field: $type $(as $as)?,)* } $($more)* }
    };

    ($(#[$meta:meta])* pub enum $name:ident $(<$life:lifetime>)? {
        $($(#[$variant_doc:meta])* $variant:ident
            $(($inner:ty))? $(
                { $($(#[$doc:meta])* $field:ident: $type:ty $(as $as:ty)?),+ $(,)? }
            )? = $code:literal,)*
    } $($more:tt)*) => {
        $(#[$meta])*
        pub enum $name $(<$life>)? {
            $(
                $(#[$variant_doc])* $variant $(($inner))? $(
                    { $($(#[$doc])* $field: $type),+ }
                )?,
            )*
        }
        encoded! {
            extern enum $name $(<$life>)? {
                $(
                    $variant $(($inner))? $({ $($field: $type $(as $as)?),+ })? =
                        $code,
                )*
            } $($more)*
        }
    };

    (
        extern struct $name:ident $(<$life:lifetime>)? {
            $($field:ident: $type:ty $(as $as:ty)?,)*
        } $($more:tt)*
    ) => {
        const _: () = {
            use $crate::codec::{DecodeError, Field, Reader};

            impl<'a> Field<'a> for $name $(<$life>)? {
                #[cfg(test)]
                const TYPE_NAME: &'static str = concat!("`", stringify!($name), "`");

                #[inline(always)]
                fn read(reader: &mut Reader<'a>, _: &'static str) -> Result<Self, DecodeError> {
                    Ok(
                        $name {
                            $(
                                $field: <last!($type $(, $as)?) as Field<'a, $type>>::read(
                                    reader, stringify!($field)
                                )?,
                            )*
                        }
                    )
                }

                fn write(value: &Self, out: &mut Vec<u8>) {
                    $(<last!($type $(, $as)?) as Field<'a, $type>>::write(&value.$field, out);)*
                }

                #[cfg(test)]
                fn rows() -> Vec<Vec<String>> {
                    let fields = [
                        $(
                            (
                                stringify!($field),
                                <last!($type $(, $as)?) as Field<'a, $type>>::type_name()
                            )
                        ),
                        *
                    ];
                    fields.into_iter().map(
                        |(name, type_name)| vec![$crate::tests::words(name), type_name]
                    ).collect()
                }
            }
        };
        encoded! { $($more)* }
    };

    (extern enum $name:ident $(<$life:lifetime>)? {
        $(
            $variant:ident $(($inner:ty))? $(
                { $($field:ident: $type:ty $(as $as:ty)?),+ $(,)? }
            )? = $code:literal,
        )*
    } $($more:tt)*) => {
        const _: () = {
            use $crate::codec::{DecodeError, Field, Reader, Variants};

            impl<'a> Field<'a> for $name $(<$life>)? {
                #[cfg(test)]
                const TYPE_NAME: &'static str = concat!("`", stringify!($name), "`");

                #[inline(always)]
                fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<Self, DecodeError> {
                    let offset = reader.offset();
                    let code = reader.u8(what)?;
                    Self::read_variant(code, reader)?.ok_or(
                        DecodeError::Unknown { what, offset, found: code.into() }
                    )
                }

                fn write(value: &Self, out: &mut Vec<u8>) {
                    match value {
                        $($name::$variant $((last!($inner, inner)))? $({ $($field),+ })? => {
                            out.push($code);
                            $(<$inner as Field<'a>>::write(inner, out);)?
                            $(
                                $(
                                    <last!(
                                        $type $(, $as)?
                                    ) as Field<'a, $type>>::write($field, out);
                                )+
                            )?
                        })*
                    }
                }

                fn longest_bytes(value: &Self) -> usize {
                    match value {
                        $($name::$variant $((last!($inner, inner)))? $({ $($field),+ })? => {
                            0 $(.max(<$inner as Field<'a>>::longest_bytes(inner)))?
                                $(
                                    $(
                                        .max(
                                            <last!(
                                                $type $(, $as)?
                                            ) as Field<'a, $type>>::longest_bytes($field)
                                        )
                                    )+
                                )?
                        })*
                    }
                }

                #[cfg(test)]
                fn rows() -> Vec<Vec<String>> {
                    let mut rows = Vec::new();
                    $({
                        let fields = [
                            $(("", <$inner as Field<'a>>::type_name()))?
                            $(
                                $(
                                    (
                                        stringify!($field),
                                        <last!($type $(, $as)?) as Field<'a, $type>>::type_name()
                                    )
                                ),
                                +
                            )?
                        ];
                        rows.push(vec![
                            stringify!($code).into(), $crate::tests::words(stringify!($variant)),
                                $crate::tests::inline(&fields)
                        ]);
                    })*
                    rows
                }
            }

            impl<'a> Variants<'a> for $name $(<$life>)? {
                #[inline(always)]
                fn read_variant(
                    code: u8, reader: &mut Reader<'a>
                ) -> Result<Option<Self>, DecodeError> {
                    let _ = &reader; // not needed if no variant has fields
                    Ok(Some(match code {
                        $($code => $name::$variant
                            $((<$inner as Field<'a>>::read(reader, stringify!($variant))?))?
                            $(
                                {
                                    $(
                                        $field: <last!($type $(, $as)?) as Field<'a, $type>>::read(
                                            reader, stringify!($field)
                                        )?
                                    ),
                                    +
                                }
                            )?,)*
                        _ => return Ok(None),
                    }))
                }
            }
        };
        encoded! { $($more)* }
    };
}

/// Expands to the last of its arguments, so that an optional second one overrides the first.
macro_rules! last {
    ($last:ty) => {
        $last
    };
    ($_:ty, $last:ident) => {
        $last
    };
    ($_:ty, $last:ty) => {
        $last
    };
}
