//! The macro with which a family declares its operations.

/// Defines a struct and its [`Operation`](super::Operation) for each line, and the decoder lists `WRITES` and `READS`.
///
/// ```text
/// 49 => V2("DELPREFIX") DeletePrefix { prefix: Bytes, limit: Option<u64> } in Scope::Prefix(prefix);
/// ```
///
/// A line gives the log tag, the feature level with the name for its error message, the fields in their order in the
/// log, and the scope. Tags and fields never change once released. A duplicate tag fails to compile.
///
/// A `BASE` struct borrows the fields of the `Command` or `Query` variant of the same name. Other structs own their
/// fields and convert into a `Mutation` or a `Read`. A `#[derive]` may precede their name.
macro_rules! operations {
    (writes { $($writes:tt)* } reads { $($reads:tt)* }) => {
        operations!(@list WRITES Mutation Command $($writes)*);
        operations!(@list READS Read Query $($reads)*);
    };
    (@list $list:ident $kind:ident $base:ident
        $($tag:literal => $level:ident $(($title:literal))? $(#[$attr:meta])? $name:ident $fields:tt in $scope:expr;)*
    ) => {
        pub(in $crate::kv) const $list: &[(u8, $crate::kv::ops::Decoder<$crate::kv::$kind>)] =
            &[$(($tag, operations!(@decoder $level $kind $base $name $fields))),*];
        $(operations!(@define $level $($title)? $kind $tag $(#[$attr])? $name $fields $scope);)*
    };

    (@decoder BASE $kind:ident $base:ident $name:ident ($field:ident: $type:ty)) => {
        |reader| Ok($crate::kv::$kind::Base($crate::kv::$base::$name(reader.field()?)))
    };
    (@decoder BASE $kind:ident $base:ident $name:ident { $($field:ident: $type:ty),* }) => {
        |_reader| Ok($crate::kv::$kind::Base($crate::kv::$base::$name { $($field: _reader.field()?),* }))
    };
    (@decoder $level:ident $kind:ident $base:ident $name:ident { $($field:ident: $type:ty),* }) => {
        |_reader| Ok($name { $($field: _reader.field()?),* }.into())
    };

    (@define BASE $kind:ident $tag:literal $name:ident ($field:ident: $type:ty) $scope:expr) => {
        operations!(@define BASE $kind $tag $name { $field: $type } $scope);
    };
    (@define BASE $kind:ident $tag:literal $name:ident {} $scope:expr) => {
        #[derive(Debug)]
        pub(in $crate::kv) struct $name;
        impl $name {
            pub(in $crate::kv) fn into_scope(self) -> Scope<'static> { $scope }
        }
        operations!(@operation $name, None, $tag, [], $scope);
    };
    (@define BASE $kind:ident $tag:literal $name:ident { $($field:ident: $type:ty),* } $scope:expr) => {
        #[derive(Debug)]
        pub(in $crate::kv) struct $name<'a> { $(pub(in $crate::kv) $field: &'a $type),* }
        impl<'a> $name<'a> {
            /// The scope, borrowed from the enum instead of this temporary.
            #[allow(unused_variables)]
            pub(in $crate::kv) fn into_scope(self) -> Scope<'a> {
                let Self { $($field),* } = self;
                $scope
            }
        }
        operations!(@operation $name<'_>, None, $tag, [$($field: $type),*], $scope);
    };
    (@define $level:ident $title:literal $kind:ident $tag:literal
        $(#[$attr:meta])? $name:ident { $($field:ident: $type:ty),* } $scope:expr
    ) => {
        #[derive(Debug)]
        $(#[$attr])?
        pub(crate) struct $name { $(pub(crate) $field: $type),* }
        impl From<$name> for $crate::kv::$kind {
            fn from(op: $name) -> Self { Self::Extension(std::sync::Arc::new(op)) }
        }
        operations!(
            @operation $name,
            Some($crate::kv::ops::Feature { level: $crate::kv::FeatureLevel::$level, name: $title }),
            $tag, [$($field: $type),*], $scope
        );
    };

    (@operation $op:ty, $feature:expr, $tag:literal, [$($field:ident: $type:ty),*], $scope:expr) => {
        impl $crate::kv::ops::Operation for $op {
            fn feature(&self) -> Option<$crate::kv::ops::Feature> { $feature }

            #[inline]
            #[allow(unused_variables)]
            fn scope(&self) -> Scope<'_> {
                $(let $field: &$type = &self.$field;)*
                $scope
            }

            #[inline]
            fn size_hint(&self) -> usize {
                0 $(+ <$type as $crate::kv::codec::Field>::size_hint(&self.$field))*
            }

            fn describe_fields(&self, _line: &mut $crate::kv::codec::line::Line) {
                $(<$type as $crate::kv::codec::Field>::describe(&self.$field, stringify!($field), _line);)*
            }

            fn longest_string(&self) -> usize {
                0_usize $(.max(<$type as $crate::kv::codec::Field>::longest_string(&self.$field)))*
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
