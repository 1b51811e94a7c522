//! A shared value whose type is hidden from the compiler's `Send` analysis, to reduce compile time.
//!
//! For every spawned future, the compiler checks that all the types in it are `Send`. It walks the store and its
//! consensus library again for each function that holds one, which used to dominate the master's compile time. With
//! [`ErasedArc`], the check happens once, where the value is created.

use std::{fmt, ops::Deref, sync::Arc};

/// Like an [`Arc`], but its own type does not depend on whether `T` is [`Send`] and [`Sync`]: `T` always is.
pub struct ErasedArc<T>(Arc<dyn AsRef<T> + Send + Sync>);

/// Gives access to the value through a trait object.
struct Value<T>(T);

impl<T> AsRef<T> for Value<T> {
    fn as_ref(&self) -> &T {
        &self.0
    }
}

impl<T: Send + Sync + 'static> ErasedArc<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Value(value)))
    }
}

impl<T> Clone for ErasedArc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for ErasedArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).as_ref()
    }
}

impl<T: fmt::Debug> fmt::Debug for ErasedArc<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
