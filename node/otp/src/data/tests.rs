use super::*;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;

/// A temporary working directory. The tests inspect their own process instead of a VM.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    fn open(&self, name: &str, content: &[u8], read: bool, append: bool) -> File {
        File::options().read(read).write(true).append(append).open(self.write(name, content)).unwrap()
    }

    fn found(&self, leads: &Leads) -> Vec<(DataKind, String)> {
        let (directory, uid) = (self.0.path().to_owned(), self.0.path().metadata().unwrap().uid());
        let places = Places { root: directory.clone(), directory, temporary: "/tmp".into(), uid };
        let files = data_files(std::process::id(), &places, leads).unwrap();
        let own = |file: DataFile| {
            Some((file.kind, file.path.strip_prefix(self.0.path()).ok()?.display().to_string()))
        };
        files.into_iter().filter_map(own).collect()
    }
}

fn booted_at(ended_at: Timestamp, paths: &[(BootAccess, &str)]) -> Leads {
    let paths = paths.iter().map(|(access, path)| (*access, path.into())).collect();
    Leads { boot: Some(BootFiles { ended_at, paths }), ..Leads::default() }
}

#[test]
fn open_databases_count_wherever_they_are_and_other_open_files_unless_they_are_disposable() {
    let home = Home::new();
    home.write("Mnesia.shop/schema.DAT", b"");
    let _open = [
        home.open("Mnesia.shop/LATEST.LOG", b"", false, true),
        home.open("cache/rates", b"\0\0\0\0\x00\xab\xcd\xef and the rest", true, false),
        home.open("shop.db", b"SQLite format \x33\0", true, false),
        home.open("shop.db-wal", b"", true, false),
        home.open("index.bin", b"", true, false),
        home.open("export.csv", b"", false, false),
        home.open("audit.txt", b"", false, true),
        home.open("uploads/photo.jpg", b"", false, false),
        home.open("tmp/multipart-1", b"", true, false),
    ];
    let expected = [
        (DataKind::Mnesia, "Mnesia.shop"),
        (DataKind::Dets, "cache/rates"),
        (DataKind::Database, "shop.db"),
        (DataKind::File, "index.bin"),
        (DataKind::Output, "export.csv"),
    ];
    assert_eq!(home.found(&Leads::default()), expected.map(|(kind, path)| (kind, path.to_owned())));
}

#[test]
fn a_closed_file_counts_if_the_boot_has_looked_at_it_and_the_app_has_written_it_since() {
    use BootAccess::{Listed, Looked, Read};
    let home = Home::new();
    for name in [
        "notes.json",
        "blogs/1.txt",
        "unread.txt",
        "uploads/1.png",
        "shared/lib/tzdata/priv/poll",
        "releases/RELEASES",
    ] {
        home.write(name, b"text");
    }
    let _log = home.open("events.txt", b"", false, true);
    let paths = [
        (Read, "notes.json"),
        (Listed, "blogs"),
        (Listed, "uploads"),
        (Looked, "events.txt"),
        (Read, "shared/lib/tzdata/priv/poll"),
        (Read, "releases/RELEASES"),
        (Looked, "missing.txt"),
    ];
    let expected = ["blogs", "notes.json"].map(|path| (DataKind::File, path.to_owned()));
    assert_eq!(home.found(&booted_at(Timestamp::UNIX_EPOCH, &paths)), expected);
    assert_eq!(home.found(&booted_at(Timestamp::MAX, &paths)), []);
}

#[test]
fn a_known_file_counts_until_it_is_deleted() {
    let home = Home::new();
    let path = home.write("notes.json", b"");
    let leads = Leads { boot: None, known: [DataFile { kind: DataKind::File, path: path.clone() }].into() };
    assert_eq!(home.found(&leads).len(), 1);
    fs::remove_file(path).unwrap();
    assert_eq!(home.found(&leads), []);
}

#[test]
fn the_directory_of_ra_is_no_plain_data_although_the_boot_has_listed_it() {
    let home = Home::new();
    let _open = ["ra/meta.dets", "ra/names.dets", "ra/1.wal"].map(|name| home.open(name, b"", true, false));
    let leads = booted_at(Timestamp::UNIX_EPOCH, &[(BootAccess::Listed, "ra")]);
    assert_eq!(home.found(&leads), [(DataKind::Raft, "ra".to_owned())]);
}
