// Package flavor encapsulates the differences between versions of MySQL and MariaDB: capabilities,
// SQL syntax, option names, grants and status output. No other package compares server versions.
//
// The package builds statements but does not run them. Statements have no trailing semicolon and
// assume a session without NO_BACKSLASH_ESCAPES or ANSI_QUOTES.
package flavor

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Version is a server's version.
type Version struct{ Major, Minor, Patch int }

// String returns MAJOR.MINOR.PATCH.
func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Patch) }

// Number returns the version in the form used by executable comments and client libraries, such as
// 80040 for 8.0.40.
func (v Version) Number() int { return v.Major*10000 + v.Minor*100 + v.Patch }

// Compare returns a negative number if v is older than o, a positive number if it is newer, and 0
// otherwise.
func (v Version) Compare(o Version) int { return v.Number() - o.Number() }

// Flavor is a specific version of MySQL or MariaDB. It is immutable and safe for concurrent use.
type Flavor struct {
	kind    gtid.Flavor
	version Version
}

// The oldest versions that are supported as a migration source, and the oldest that are fully
// supported.
var (
	oldestMySQL, oldestManagedMySQL     = Version{5, 7, 20}, Version{8, 0, 20}
	oldestMariaDB, oldestManagedMariaDB = Version{10, 4, 6}, Version{10, 6, 0}
)

// maxVersionText limits the length of a version string. Real ones have up to 60 bytes.
const maxVersionText = 256

// Detect parses a version string from a server greeting or SELECT VERSION(). It returns
// errcode.ServerVersion if the server is too old or is neither MySQL nor MariaDB.
func Detect(text string) (*Flavor, Version, error) {
	refuse := func(why string) (*Flavor, Version, error) {
		return nil, Version{}, errcode.New(errcode.ServerVersion, strconv.Quote(text[:min(len(text), maxVersionText)]),
			why)
	}
	if len(text) > maxVersionText {
		return refuse("the version string is too long")
	}
	lower := strings.ToLower(text)
	for _, other := range []string{"tidb", "vitess", "pelorus", "oceanbase", "singlestore"} {
		if strings.Contains(lower, other) {
			return refuse("it is not a MySQL or MariaDB server")
		}
	}
	f := Flavor{kind: gtid.MySQL}
	oldest, name := oldestMySQL, "MySQL"
	if strings.Contains(lower, "mariadb") {
		f.kind = gtid.MariaDB
		oldest, name = oldestMariaDB, "MariaDB"
		// MariaDB 10 adds this prefix to its greeting so that old clients do not mistake it for
		// MySQL 10.
		text = strings.TrimPrefix(text, "5.5.5-")
	}
	v, ok := parseVersion(text)
	if !ok {
		return refuse("the version string cannot be parsed")
	}
	if v.Compare(oldest) < 0 {
		return refuse(fmt.Sprintf("the oldest supported %s version is %v", name, oldest))
	}
	f.version = v
	return &f, v, nil
}

func parseVersion(text string) (Version, bool) {
	end := strings.IndexFunc(text, func(r rune) bool { return r != '.' && (r < '0' || r > '9') })
	if end >= 0 {
		text = text[:end]
	}
	parts := strings.Split(text, ".")
	if len(parts) != 3 {
		return Version{}, false
	}
	var n [3]int
	for i, p := range parts {
		v, err := strconv.Atoi(p)
		if err != nil || v > 99 {
			return Version{}, false
		}
		n[i] = v
	}
	return Version{n[0], n[1], n[2]}, true
}

// IsMigrationOnly reports whether this version is supported only as a migration source. Pelorus
// adopts such servers to move their tables to newer ones, but never starts one.
func (f *Flavor) IsMigrationOnly() bool {
	if f.IsMariaDB() {
		return f.version.Compare(oldestManagedMariaDB) < 0
	}
	return f.version.Compare(oldestManagedMySQL) < 0
}

// IsImportable reports whether the server can be the source of an import: MySQL 5.7 to 9, or
// MariaDB 10.5 to 11.8.
func (f *Flavor) IsImportable() bool {
	if f.IsMariaDB() {
		return f.mariaDBAtLeast(10, 5, 0) && !f.mariaDBAtLeast(11, 9, 0)
	}
	return !f.mysqlAtLeast(10, 0, 0)
}

// Kind returns gtid.MySQL or gtid.MariaDB.
func (f *Flavor) Kind() gtid.Flavor { return f.kind }

// Version returns the server version.
func (f *Flavor) Version() Version { return f.version }

// Name returns "mysql" or "mariadb".
func (f *Flavor) Name() string { return f.kind.String() }

// IsMariaDB reports whether the server is MariaDB.
func (f *Flavor) IsMariaDB() bool { return f.kind == gtid.MariaDB }

// String returns the name and version.
func (f *Flavor) String() string { return f.Name() + " " + f.version.String() }

// mysqlAtLeast reports whether the server is MySQL of the given version or later.
func (f *Flavor) mysqlAtLeast(major, minor, patch int) bool {
	return f.kind == gtid.MySQL && f.version.Compare(Version{major, minor, patch}) >= 0
}

// mariaDBAtLeast reports whether the server is MariaDB of the given version or later.
func (f *Flavor) mariaDBAtLeast(major, minor, patch int) bool {
	return f.kind == gtid.MariaDB && f.version.Compare(Version{major, minor, patch}) >= 0
}

// mariaDBSinceMay2024 reports whether the server is one of the MariaDB releases of May 2024, or a
// later one of its series.
func (f *Flavor) mariaDBSinceMay2024() bool {
	for _, first := range []Version{{10, 5, 25}, {10, 6, 18}, {10, 11, 8}, {11, 0, 6}, {11, 1, 5}, {11, 2, 4}} {
		if f.version.Major == first.Major && f.version.Minor == first.Minor {
			return f.mariaDBAtLeast(first.Major, first.Minor, first.Patch)
		}
	}
	return f.mariaDBAtLeast(11, 4, 2)
}

// pick returns the argument that matches the server's flavor.
func (f *Flavor) pick(mysql, mariadb string) string {
	if f.IsMariaDB() {
		return mariadb
	}
	return mysql
}

// CanReplicateFrom reports whether f can replicate from source. Both must be the same kind, and the
// source must not be from a newer release series.
func (f *Flavor) CanReplicateFrom(source *Flavor) bool {
	if f.kind != source.kind {
		return false
	}
	a, b := f.version, source.version
	return a.Major > b.Major || a.Major == b.Major && a.Minor >= b.Minor
}

// DefaultCollation returns the collation that a Unicode character set has unless the server is
// configured otherwise. It returns "" for other character sets.
func (f *Flavor) DefaultCollation(charset string) string {
	switch {
	case !slices.Contains([]string{"utf8mb4", "utf8mb3", "ucs2", "utf16", "utf32"}, charset):
		return ""
	case f.mariaDBAtLeast(11, 5, 0):
		return charset + "_uca1400_ai_ci"
	case charset == "utf8mb4" && f.mysqlAtLeast(8, 0, 1):
		return "utf8mb4_0900_ai_ci"
	}
	return charset + "_general_ci"
}

// HasImplicitForeignKeys reports whether REFERENCES in the definition of a column creates a foreign
// key, and whether a key can leave out the parent's columns.
func (f *Flavor) HasImplicitForeignKeys() bool { return f.IsMariaDB() || f.mysqlAtLeast(9, 0, 0) }

// NeedsUniqueParentKey reports whether a new foreign key must by default refer to a whole unique
// key.
func (f *Flavor) NeedsUniqueParentKey() bool { return f.mysqlAtLeast(8, 4, 0) }

// AdvertisedVersion returns the version string that a gateway reports for such backend servers. It
// is the form for the handshake if greeting is true, and for SELECT VERSION() otherwise.
func (f *Flavor) AdvertisedVersion(release string, greeting bool) string {
	if !f.IsMariaDB() {
		return f.version.String() + "-Pelorus-" + release
	}
	s := f.version.String() + "-MariaDB-Pelorus-" + release
	if greeting && !f.mariaDBAtLeast(11, 0, 0) {
		s = "5.5.5-" + s
	}
	return s
}

// Capability is a feature that only some servers support.
type Capability uint8

// Capabilities.
const (
	OfflineMode       Capability = iota // SET GLOBAL offline_mode disconnects all clients
	SuperReadOnly                       // read-only even for administrators
	GTIDTags                            // transactions may have tags
	AckCount                            // semi-sync can wait for more than one replica
	KeepsRelayLog                       // unapplied relay log transactions survive a replica restart
	TruncateOnStart                     // crash recovery as a replica truncates unacknowledged transactions
	KillUser                            // KILL USER ends all sessions of an account
	ValuesRow                           // VALUES ROW(...), ROW(...) and TABLE t
	DerivedColumns                      // (SELECT ...) AS x(a, b)
	ReopensTemporary                    // a temporary table may be used twice in one statement
	SetVarHint                          // SELECT /*+ SET_VAR(a=1) */
	SetStatement                        // SET STATEMENT a=1 FOR
	Returning                           // INSERT ... RETURNING
	MD5Function                         // MD5() and SHA1() are built in
	CloneInstance                       // CLONE INSTANCE FROM
	RemovedSlaveSQL                     // CHANGE MASTER, START SLAVE and the like are syntax errors
	JSONFractions                       // the JSON number 1.0 is printed as 1.0, not 1
	StrictSQLModes                      // sql_mode rejects NO_AUTO_CREATE_USER and the other modes that MySQL 8 removed
	JSONTypes                           // JSON values have SQL types, and JSON_TABLE can list them
	BitwiseBytes                        // BIT_XOR and similar functions operate on binary strings
	CRC32C                              // CRC32C() is built in
	FindsKeys                           // keys and certificates in the data directory are loaded, including EC keys
	ReplacesHashed                      // REPLACE and upserts work correctly with hash-based unique keys
	SnapshotIsolation                   // innodb_snapshot_isolation exists; it is on by default since MariaDB 11.6.2
	SQLForeignKeys                      // the SQL layer enforces foreign keys, unless a setting prevents it
	capabilityCount
)

// capabilityNames holds the display names, indexed by Capability.
var capabilityNames = [capabilityCount]string{
	"offline_mode", "super_read_only", "gtid_tags", "ack_count", "keeps_received", "truncate_on_start",
	"kill_user", "values_row",
	"derived_columns", "reopens_temporary", "set_var_hint", "set_statement", "returning", "md5_function",
	"clone_instance", "removed_slave_sql",
	"json_fractions", "strict_sql_modes", "json_types", "bitwise_bytes", "crc32c", "finds_keys", "replaces_hashed",
	"snapshot_isolation", "sql_foreign_keys",
}

// String returns the capability's name.
func (c Capability) String() string {
	if c < capabilityCount {
		return capabilityNames[c]
	}
	return "capability " + strconv.Itoa(int(c))
}

// Has reports whether the server has a capability.
func (f *Flavor) Has(c Capability) bool {
	mysql := !f.IsMariaDB()
	switch c {
	case OfflineMode, SuperReadOnly, AckCount, KeepsRelayLog:
		return mysql
	case ValuesRow, DerivedColumns, SetVarHint, CloneInstance:
		return f.mysqlAtLeast(8, 0, 19)
	case TruncateOnStart, KillUser, ReopensTemporary, SetStatement, Returning:
		return !mysql
	case BitwiseBytes:
		return f.mysqlAtLeast(8, 0, 0)
	case FindsKeys: // all builds use OpenSSL since 8.0.18
		return f.mysqlAtLeast(8, 0, 18)
	case ReplacesHashed: // the May 2024 releases fixed MDEV-32837 and MDEV-30046
		return f.mariaDBSinceMay2024()
	case SnapshotIsolation: // added by the same releases, except in 10.5
		return f.mariaDBAtLeast(10, 6, 0) && f.mariaDBSinceMay2024()
	case SQLForeignKeys:
		return f.mysqlAtLeast(9, 6, 0)
	case CRC32C:
		return f.mariaDBAtLeast(10, 8, 0)
	case GTIDTags:
		return f.mysqlAtLeast(8, 3, 0)
	case MD5Function:
		return !f.mysqlAtLeast(9, 6, 0)
	case StrictSQLModes:
		return f.mysqlAtLeast(8, 0, 11)
	case JSONTypes:
		return f.mysqlAtLeast(8, 0, 14)
	case JSONFractions:
		return !mysql || f.mysqlAtLeast(8, 0, 4)
	case RemovedSlaveSQL:
		return f.mysqlAtLeast(8, 4, 0)
	}
	return false
}

// Capabilities returns all capabilities of the server.
func (f *Flavor) Capabilities() []Capability {
	var out []Capability
	for c := range capabilityCount {
		if f.Has(c) {
			out = append(out, c)
		}
	}
	return out
}
