//! Tells the data among the fields of `self` from clients, pools and locks, which do not implement `PartialEq`.
//!
//! The attribute generates `Field::of(&raw const self.tenant).field_kind().require_no_data()`. With a single method, the
//! compiler's error would suggest calling that of the `Deref` target instead.
#![allow(clippy::unused_self, reason = "the receiver's type selects the method")]

use std::marker::PhantomData;
use std::ops::Deref;

/// A field of type `T`. Unless that is data, `field_kind` resolves to the method of the `Deref` target.
#[derive(Debug)]
pub struct Field<T: ?Sized>(PhantomData<T>);

impl<T: ?Sized> Field<T> {
    /// Infers the type from a pointer to the field.
    #[must_use]
    pub const fn of(_: *const T) -> Self {
        Self(PhantomData)
    }
}

impl<T: PartialEq + ?Sized> Field<T> {
    /// Classifies the field as data.
    #[must_use]
    pub const fn field_kind(&self) -> IsData<true> {
        IsData
    }
}

impl<T: ?Sized> Deref for Field<T> {
    type Target = IsData<false>;

    fn deref(&self) -> &Self::Target {
        &IsData
    }
}

/// Whether a field holds data.
#[derive(Debug)]
pub struct IsData<const IS_DATA: bool>;

impl IsData<false> {
    /// Classifies the field as a client, a pool or a lock.
    #[must_use]
    pub const fn field_kind(&self) -> Self {
        Self
    }
}

impl<const IS_DATA: bool> IsData<IS_DATA> {
    /// Fails to compile if the field holds data.
    pub const fn require_no_data(self)
    where
        Self: NoData,
    {
    }
}

/// The kind of a field that a body may read although it does not tell calls apart.
#[diagnostic::on_unimplemented(
    message = "the body reads this data from `self`, but a call with a different value would get the stored result",
    label = "this is not in the scope, the key or the fingerprint",
    note = "if it says whose call this is, or is a mode whose calls must each run, such as a tenant or a dry run, put it in the scope, here and in each annotated caller, as in `scope = self.tenant`",
    note = "if it is the request's own data, such as an amount, put it in the fingerprint, here and in each annotated caller, as in `fingerprint = (self.cents, arg1, arg2)`; nothing else is then compared, so list the arguments too, and leave one out instead of skipping it",
    note = "if it is a setting, such as a URL or a region, or follows from the key, skip it, as in `skip(self.url)` or `skip(self.config)`; any `recover` must then find the work whatever its value is",
    note = "fields that the body reads only through other methods, or whose type lacks `PartialEq`, are not checked, so treat them in the same way",
    note = "only `skip` keeps the records of a deployed function: after a change of the scope, retries run again, and with a new `fingerprint`, they fail with `Mismatch`; see `docs/migrations.md`, or `idem::manual::migrations`"
)]
pub trait NoData {}

#[diagnostic::do_not_recommend]
impl NoData for IsData<false> {}
