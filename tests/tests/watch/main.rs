//! What people see of a real cluster: the dashboard in Chromium, alerts and Grafana's expressions in Prometheus, and the commands.
//!
//! `cargo xtask test --only watch` says where Prometheus and axe are.
#![forbid(unsafe_code)]

mod alerts;
mod commands;
mod dashboard;
mod forms;
mod grafana;
mod label;
mod roles;
mod scene;
mod scrape;
mod vault;
mod visitor;
