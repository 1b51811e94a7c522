//! Examples of image updates.
