//! Keeps the settings and data of the machine's own raftline away from the tests.

/// The variables that configure the tests rather than the product.
const TEST_VARIABLES: [&str; 5] = [
    "RAFTLINE_CLIENTS",
    "RAFTLINE_COMPAT",
    "RAFTLINE_RELEASES",
    "RAFTLINE_REQUIRE_TOOLS",
    "RAFTLINE_TEST_BINARY",
];

/// A variable and its value, for a configuration that is only parsed. The parser reads the data directory, and the
/// default one may belong to an installed node.
pub const NO_DATA: (&str, &str) = ("RAFTLINE_NODE__DATA_DIR", "/nonexistent");

/// The variables of this process that would configure a node or a client.
pub fn product_variables() -> Vec<String> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter(|name| is_for_product(name)).collect()
}

fn is_for_product(name: &str) -> bool {
    let has_prefix = name.trim_start_matches("OPTIONAL_").starts_with("RAFTLINE_");
    has_prefix && !TEST_VARIABLES.contains(&name)
        || ["NOTIFY_SOCKET", "REDISCLI_AUTH", "VALKEYCLI_AUTH"].contains(&name)
}

/// Removes the [`product_variables`] before `main`, so that no child inherits them, whichever shell or script starts
/// it. Each suite calls this in its root module.
#[macro_export]
macro_rules! isolate_environment {
    () => {
        #[allow(unsafe_code)]
        const _: () = {
            // SAFETY: `.init_array` holds pointers to C functions, which the loader calls once before `main`.
            #[used]
            #[unsafe(link_section = ".init_array")]
            static CONSTRUCTOR: extern "C" fn() = remove_variables;

            extern "C" fn remove_variables() {
                for name in $crate::environment::product_variables() {
                    // SAFETY: no other thread exists before `main`.
                    unsafe { std::env::remove_var(name) };
                }
            }
        };
    };
}
