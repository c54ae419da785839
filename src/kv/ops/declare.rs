//! The macro with which a family declares its operations.

/// Defines a struct and its [`Operation`](super::Operation) for each row, and the decoder lists `WRITES` and `READS`.
///
/// ```text
/// 49 => V2("DELPREFIX") DeletePrefix { prefix: Bytes, limit: Option<u64> } in Scope::Prefix(prefix), ONLY_REMOVES;
/// ```
///
/// A row gives the log tag, the feature level, the name for errors and the console, the fields in their order in the
/// log, the scope, and any [flags](super::flags). Tags and fields never change once released. A duplicate tag fails to
/// compile.
///
/// The struct converts into a `Mutation` or a `Read`. A `#[derive]` may precede its name. `#[inline]` marks one that
/// has a variant of its own there, and is defined beside it.
macro_rules! operations {
    (writes { $($writes:tt)* } reads { $($reads:tt)* }) => {
        operations!(@list WRITES Mutation $($writes)*);
        operations!(@list READS Read $($reads)*);
    };
    (@list $list:ident $kind:ident $(
        $tag:literal => $level:ident($title:literal) $(#$attr:tt)? $name:ident { $($field:ident: $type:ty),* }
            in $scope:expr $(, $flags:expr)?;
    )*) => {
        pub(in $crate::kv) const $list: &[(u8, $crate::kv::ops::Decoder<$crate::kv::$kind>)] =
            &[$(($tag, |_reader| Ok($name { $($field: _reader.field()?),* }.into()))),*];
        $(
            operations!(@define $kind $(#$attr)? $name { $($field: $type),* });
            operations!(@operation $tag $level $title $name [$($field: $type),*] $scope, 0 $(| $flags)?);
        )*
    };

    (@define $kind:ident #[inline] $name:ident $fields:tt) => {
        impl From<$name> for $crate::kv::$kind {
            #[inline]
            fn from(op: $name) -> Self { Self::$name(op) }
        }
    };
    (@define $kind:ident $(#$attr:tt)? $name:ident { $($field:ident: $type:ty),* }) => {
        #[derive(Debug)]
        $(#$attr)?
        pub(crate) struct $name { $(pub(crate) $field: $type),* }
        impl From<$name> for $crate::kv::$kind {
            fn from(op: $name) -> Self { Self::Op(std::sync::Arc::new(op)) }
        }
    };

    (@operation $tag:literal $level:ident $title:literal $name:ident [$($field:ident: $type:ty),*]
        $scope:expr, $flags:expr
    ) => {
        impl $crate::kv::ops::Operation for $name {
            #[inline]
            fn feature(&self) -> Option<$crate::kv::ops::Feature> {
                let level = $crate::kv::FeatureLevel::$level;
                (level != $crate::kv::FeatureLevel::BASE).then_some($crate::kv::ops::Feature { level, name: $title })
            }

            #[inline]
            #[allow(unused_variables)]
            fn scope(&self) -> Scope<'_> {
                let Self { $($field),* } = self;
                $scope
            }

            #[inline]
            #[allow(unused_variables)]
            fn flags(&self) -> $crate::kv::ops::flags::OpFlags {
                let Self { $($field),* } = self;
                $flags
            }

            #[inline]
            fn size_hint(&self) -> usize {
                0 $(+ <$type as $crate::kv::codec::Field>::size_hint(&self.$field))*
            }

            fn describe_generally(&self, line: &mut $crate::kv::codec::line::Line) {
                line.word($title);
                if self.scope().uses_database() {
                    $(<$type as $crate::kv::codec::Field>::describe(&self.$field, stringify!($field), line);)*
                }
            }

            fn items(&self) -> usize {
                0 $(+ <$type as $crate::kv::codec::Field>::items(&self.$field))*
            }

            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                out.push($tag);
                $(<$type as $crate::kv::codec::Field>::encode(&self.$field, out);)*
            }
        }
    };
}

pub(in crate::kv) use operations;
