//! The harness of the tests: real processes on loopback, upstream nodes with configurable behavior, and clients that
//! can send any bytes.
//!
//! No test sleeps for a fixed time: [`wait`] polls a condition until a deadline, and its panic names the condition.

pub mod acme;
pub mod alertmanager;
pub mod api;
pub mod app_servers;
pub mod binary;
pub mod certificates;
pub mod chromium;
pub mod cluster;
pub mod container_engine;
pub mod delayed_path;
pub mod disk;
mod disturbance;
pub mod dns;
pub mod docker;
pub mod environment;
pub mod example;
pub mod forward_proxies;
pub mod frames;
pub mod front;
pub mod grpc;
pub mod haproxy;
pub mod head;
pub mod host_engine;
pub mod http2;
pub mod load;
pub mod loopback;
pub mod mariadb;
pub mod mosquitto;
pub mod need;
pub mod network;
pub mod nghttpd;
pub mod nginx;
pub mod node;
pub mod past_traffic;
pub mod pattern;
pub mod peer;
pub mod ports;
pub mod postgres;
pub mod process;
pub mod procfs;
pub mod python;
pub mod raw;
pub mod receiver;
pub mod released;
pub mod report;
pub mod settings;
pub mod simulation;
pub mod stability;
pub mod tcp_server;
pub mod time_limit;
pub mod turns;
pub mod wait;
pub mod web_app;
pub mod websocket;
