//! The description of an option, and the macro that derives it from a declaration.

use crate::{Document, Form};

/// Number and structure of an option's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One value.
    One,
    /// A list of values; a repeatable flag.
    List,
    /// Values by key; a repeatable flag with `KEY=VALUE`.
    Table,
    /// The option `command`: an executable and its arguments.
    Arguments,
    /// The option `payload`: bytes, which [`Document::set_payload`] sets.
    Payload,
    /// The option `after`: conditions by the name or ID of a task.
    Dependencies,
}

/// Tasks that an option applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Every task.
    Task,
    /// Tasks of kind `exec`.
    Command,
    /// Tasks that are submitted directly. A schedule cannot have the option.
    Submission,
}

/// Values of an option as text, each with its key. The key is empty unless the option has keys.
type Values = Vec<(String, String)>;

/// An option of the task document.
#[derive(Debug)]
pub struct TaskOption {
    /// Name in snake case. The flag has hyphens instead of underscores.
    pub name: &'static str,
    /// Description for help texts and schemas, without a final period.
    pub description: &'static str,
    /// Number and structure of the values.
    pub shape: Shape,
    /// Type of each value.
    pub form: Form,
    /// Tasks that the option applies to.
    pub scope: Scope,
    /// Placeholder for the flag's value in help texts.
    pub placeholder: &'static str,
    /// True if values may be confidential, so that `config diff` does not print them.
    pub is_confidential: bool,
    /// True if releases before feature level 3 do not support the option.
    pub needs_third_level: bool,
    pub(crate) set: fn(&mut Document, &str, &str) -> Result<(), String>,
    pub(crate) get: fn(&Document) -> Values,
}

impl TaskOption {
    /// Returns the default as text, if the option has a value when it is not given.
    pub fn default_value(&self) -> Option<String> {
        (self.get)(&Document::default()).pop().map(|(_, value)| value)
    }

    pub(crate) const fn confidential(self) -> Self {
        Self { is_confidential: true, ..self }
    }

    pub(crate) const fn third_level(self) -> Self {
        Self { needs_third_level: true, ..self }
    }

    /// Collects the values in the document, because the builder's setter encodes the whole payload again for each one.
    pub(crate) const fn parameters(self) -> Self {
        Self { set: Document::set_param, ..self }
    }

    pub(crate) const fn not_in_schedules(self) -> Self {
        Self { scope: Scope::Submission, ..self }
    }
}

/// Expands a list of options, whose syntax `options.rs` describes, into three items:
///
/// - the module `$part`, with a typed setter for each option;
/// - the static `$table`, with a [`TaskOption`] for each option, which parses text and calls the setter;
/// - the macro `$methods`, with a builder method for each option, which calls the setter on the builder's field `$part`.
macro_rules! declare {
    (
        $table:ident, $methods:ident, $scope:expr, $part:ident: $target:ty;
        $(
            $(#[doc = $doc:literal])+
            $name:ident $([$key:ident])? ($value:ident: $type:ty):
                $shape:ident($syntax:expr, $placeholder:literal) $(.$modifier:ident())* {
                set: |$written:ident| $set:expr,
                get: |$read:ident| $get:expr,
            }
        )+
    ) => {
        #[doc(hidden)]
        pub mod $part {
            use super::*;
            $(
                pub fn $name($written: &mut $target, $($key: impl Into<String>,)? $value: $type) {
                    $set;
                }
            )+
        }

        static $table: &[TaskOption] = &[$(
            TaskOption {
                name: stringify!($name),
                description: concat!($($doc),+).trim_ascii(),
                shape: Shape::$shape,
                form: $syntax.form,
                scope: $scope,
                placeholder: $placeholder,
                is_confidential: false,
                needs_third_level: false,
                set: |document, _key, text| {
                    $(let $key = _key;)?
                    $part::$name(&mut document.$part, $($key,)? $syntax.parse(text)?);
                    Ok(())
                },
                get: |document| {
                    let $read = &document.$part;
                    let values = $get.into_iter().map(|value| {
                        $(let ($key, value) = value;)?
                        (String::new() $(+ AsRef::<str>::as_ref(&$key))?, $syntax.print(value))
                    });
                    values.collect()
                },
            }
            $(.$modifier())*
        ),+];

        /// Expands to the builder's methods, one for each option.
        #[macro_export]
        macro_rules! $methods {
            () => {$(
                #[doc = concat!("Sets the option `", stringify!($name), "`.\n")]
                #[doc = concat!($($doc),+, ".")]
                pub fn $name(mut self, $($key: impl Into<String>,)? $value: $type) -> Self {
                    $crate::$part::$name(&mut self.$part, $($key,)? $value);
                    self
                }
            )+};
        }
    };
}

pub(crate) use declare;
