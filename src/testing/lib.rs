//! Test code that several crates share: records of released formats, text files as editors save them, a name server, an
//! old certificate, a user without rights, and inputs for decoders. It knows nothing of Evenkeel's own code.

mod certificate;
mod decoders;
mod name_server;
mod privileges;
mod released;
mod soak;
mod text_forms;

pub use certificate::CERTIFICATE_OF_VERSION_1;
pub use decoders::{Target, check_decoders};
pub use name_server::{
    start_ipv6_name_server, start_name_server, start_name_server_at, start_service_name_server, start_tcp_name_server,
};
pub use privileges::without_privileges;
pub use released::{Rewrite, Sample, check, rewrite};
pub use soak::{is_soak, size};
pub use text_forms::{damaged_forms, saved_forms};
