pub(crate) mod applications;
pub(crate) mod files;
pub(crate) mod modules;
pub(crate) mod options;
pub(crate) mod summary;
pub(crate) mod supervisors;
pub(crate) mod test_boot;
