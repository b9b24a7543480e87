//! `windlass-ingress` serves Ingress and Gateway API routes: [`routes`] makes a [`table`] of Kubernetes objects,
//! and [`serve`] serves it.

pub mod routes;
pub mod serve;
pub mod startup;
pub mod table;
