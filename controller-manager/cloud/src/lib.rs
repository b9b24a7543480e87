//! The cloud-provider seam.
