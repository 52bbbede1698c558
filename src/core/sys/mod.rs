//! Access to the operating system: clocks, random numbers, durable files, name resolution, commands, processes, and
//! sockets from other processes.
//!
//! `clippy.toml` bans direct calls for the time, random numbers, blocking work and names, so that simulations control
//! them. Code that makes decisions does not read them here either: it gets the time and a [`Rng`] as arguments.

mod adopted_processes;
mod blocking;
mod clock;
mod closed_folder;
pub mod command;
mod data_folder;
mod descriptors;
mod disk_probe;
mod dns;
mod durable_file;
mod file_replacement;
mod file_watcher;
mod incarnation;
mod listening_socket;
mod memory_limit;
mod mutex;
mod named_file;
mod node_connection;
mod node_processes;
mod obstacle;
mod own_process;
mod packet_filter;
mod priority;
mod process_messages;
mod rng;
mod service_manager;
mod setting_path;
mod shared_sockets;
#[doc(hidden)]
pub mod simulation;
mod source_address;
mod stream_listener;
mod stream_socket;
mod suspend;
mod task;
mod text_file;

pub use adopted_processes::reap_adopted_processes;
pub use blocking::{WRITE_AGAIN_AFTER, spawn_blocking, write_in_turn};
pub use clock::{move_grid_to, next_tick, now, sleep_until_tick, wall_now, wall_now_ms, wall_timestamp};
pub use closed_folder::closed_folder;
pub use data_folder::{DataFolder, FolderError};
pub use descriptors::raise_descriptor_limit;
pub use disk_probe::probe_disk;
pub use dns::{NameError, NameResolver, ResolvedName, ServiceInstance, list_name_servers};
pub use durable_file::{DurableError, DurableFile};
pub use file_replacement::{ReplaceOptions, replace_file};
pub use file_watcher::{FileStamp, FileWatcher, WatchedFile, file_stamp};
pub use incarnation::Incarnations;
pub use listening_socket::{bind_socket, is_missing_address, receives_at};
pub use memory_limit::memory_limit_bytes;
pub use mutex::lock;
pub use named_file::{NamedFile, read_bounded};
pub use node_connection::{
    LISTENER_CLIENT, NodeSocketRules, connect_to_node, connect_with_delayed_ack, exclude_api_socket, mark_api_address,
    set_node_socket_rules, test_port, tune_connection,
};
pub use node_processes::{ProcessMonitor, is_local_address, is_own_listener};
pub use obstacle::Obstacle;
pub use own_process::ProcessUsage;
pub use packet_filter::{PacketWord, keep_packets, pause_connections};
pub use priority::{RaisedPriority, allow_raised_priority, raise_priority, reset_priority, spawn_thread};
pub use process_messages::{
    FILES_PER_MESSAGE_MAX, ProcessMessage, create_message_channel, is_message_channel, receive_message, send_message,
};
pub use rng::Rng;
pub use service_manager::ServiceManager;
pub use setting_path::{PathPurpose, SettingPath};
pub use shared_sockets::SharedSockets;
pub use source_address::{outgoing_address, path_mtu, source_address};
pub use stream_listener::{StreamAcceptor, StreamListener};
pub use stream_socket::StreamSocket;
pub use suspend::suspended_time;
#[doc(hidden)]
pub use task::spawn;
pub use text_file::{TextError, decode_by_byte_order_mark, decode_text};
