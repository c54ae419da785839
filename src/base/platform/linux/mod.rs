//! The calls for Linux.

mod files;
mod leases;
mod memory;
mod process;
mod sockets;

pub(crate) use files::{drop_cache, open_files, reopen_direct};
pub(crate) use leases::is_open_for_writing;
pub use memory::disable_huge_pages;
pub(crate) use memory::{
    ResidentMemory, allocate_from_file, available_memory_bytes, is_on_disk, machine_memory_bytes,
    memory_usage,
};
pub(crate) use process::{
    Descendants, exit_with_parent, lower_thread_priority, own_executable, process_stats, set_process_name,
    time_with_suspend,
};
pub(crate) use sockets::{
    Poller, abstract_socket_address, has_hung_up, limit_tcp_output, tcp_input, unacknowledged_bytes,
    unsent_bytes,
};
