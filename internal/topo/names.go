package topo

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
)

// ErrInvalid is wrapped by every validation error for a name or record.
var ErrInvalid = errors.New("invalid")

const (
	// maxKeyspaceName leaves room within MySQL's 64-character limit for a suffix that workflows add
	// to database names.
	maxKeyspaceName = 48
	maxDatabaseName = 64 // characters
	maxCellName     = 32
	maxUserName     = 128
	maxLockName     = 256
	maxWorkflowName = 64
	// maxShardBound is the maximum number of hex digits in a key range bound. It corresponds to an
	// 8-byte hashed keyspace ID.
	maxShardBound = 16
)

// reservedName reports whether name is reserved by the server or by Pelorus, ignoring case.
func reservedName(name string) bool {
	switch strings.ToLower(name) {
	case "mysql", "sys", "information_schema", "performance_schema", "_pelorus", "dual":
		return true
	}
	return false
}

// ValidateKeyspaceName checks that name has 1 to 48 letters, digits or underscores and is not a
// reserved database name.
func ValidateKeyspaceName(name string) error {
	if name == "" || len(name) > maxKeyspaceName || !allBytes(name, isWordByte) {
		return fmt.Errorf("keyspace name %q: use 1 to %d letters, digits or underscores: %w",
			name, maxKeyspaceName, ErrInvalid)
	}
	if reservedName(name) {
		return fmt.Errorf("keyspace name %q is a reserved database name: %w", name, ErrInvalid)
	}
	return nil
}

// ValidateDatabaseName checks that servers accept name and that Pelorus can address it. The error
// is errcode.BadDatabaseName, and wraps ErrInvalid.
func ValidateDatabaseName(name string) error {
	// Servers store identifiers as utf8mb3.
	isUnstorable := func(r rune) bool { return unicode.IsControl(r) || r > 0xffff }
	var reason string
	switch {
	case name == "" || utf8.RuneCountInString(name) > maxDatabaseName:
		reason = fmt.Sprintf("use 1 to %d characters", maxDatabaseName)
	case !utf8.ValidString(name) || strings.ContainsFunc(name, isUnstorable):
		reason = "it has a character that a server cannot store in a name"
	case strings.HasSuffix(name, " "):
		reason = "it ends with a space"
	case strings.EqualFold(name, "*any*"): // accounts have a grant on it; see flavor.TableFunctionReader
		reason = "MariaDB uses it for table functions"
	// MariaDB takes the rest of a name with the prefix #mysql50# for the name of a directory.
	case reservedName(name), strings.HasPrefix(strings.ToLower(name), "_pelorus"), strings.HasPrefix(name, "#mysql50#"):
		reason = "it is reserved"
	case strings.ContainsAny(name, ".:@/"):
		reason = "the characters . : @ and / separate a database from a table, a shard or a tablet type"
	default:
		return nil
	}
	return errcode.Wrap(errcode.BadDatabaseName, ErrInvalid, strings.ToValidUTF8(name, "?"), reason)
}

// ValidateCellName checks that name has 1 to 32 letters, digits or underscores.
func ValidateCellName(name string) error {
	if name == "" || len(name) > maxCellName || !allBytes(name, isWordByte) {
		return fmt.Errorf("cell name %q: use 1 to %d letters, digits or underscores: %w", name, maxCellName, ErrInvalid)
	}
	return nil
}

// ValidateUserName checks that name has 1 to 128 bytes and contains no control character or slash.
func ValidateUserName(name string) error {
	ok := func(c byte) bool { return c >= 0x20 && c != 0x7f && c != '/' }
	if name == "" || len(name) > maxUserName || !allBytes(name, ok) {
		return fmt.Errorf("user name %q: use 1 to %d bytes without slash or control characters: %w",
			name, maxUserName, ErrInvalid)
	}
	return nil
}

// ValidateShardName checks that name is a key range. It is either "0" or "-" for the full range, or
// START-END with whole bytes in lowercase hexadecimal. Either bound may be omitted.
func ValidateShardName(name string) error {
	_, _, err := ShardBounds(name)
	return err
}

// ShardBounds returns the key range [start, end) of a shard name. An empty bound is unbounded.
func ShardBounds(name string) (start, end []byte, err error) {
	if name == "0" || name == "-" {
		return nil, nil, nil
	}
	from, to, found := strings.Cut(name, "-")
	if !found {
		return nil, nil,
			fmt.Errorf("shard name %q: use a key range such as -80, 40-80 or 80-, or 0 for the full range: %w",
				name, ErrInvalid)
	}
	if start, err = shardBound(name, from); err != nil {
		return nil, nil, err
	}
	if end, err = shardBound(name, to); err != nil {
		return nil, nil, err
	}
	if len(end) > 0 && bytes.Compare(start, end) >= 0 {
		return nil, nil, fmt.Errorf("shard name %q: the range is empty: %w", name, ErrInvalid)
	}
	return start, end, nil
}

func shardBound(name, digits string) ([]byte, error) {
	if len(digits) > maxShardBound {
		return nil, fmt.Errorf("shard name %q: a bound must not exceed %d digits: %w", name, maxShardBound, ErrInvalid)
	}
	b, err := hex.DecodeString(digits)
	if err != nil || digits != strings.ToLower(digits) {
		return nil, fmt.Errorf("shard name %q: %q must be an even number of lowercase hexadecimal digits: %w",
			name, digits, ErrInvalid)
	}
	return b, nil
}

// ShardsOverlap reports whether the key ranges of two shards intersect. It returns false if either
// name is invalid.
func ShardsOverlap(a, b string) bool {
	as, ae, errA := ShardBounds(a)
	bs, be, errB := ShardBounds(b)
	if errA != nil || errB != nil {
		return false
	}
	before := func(end, start []byte) bool { return len(end) > 0 && bytes.Compare(end, start) <= 0 }
	return !before(ae, bs) && !before(be, as)
}

// Alias returns the tablet alias CELL-UID.
func Alias(cell string, uid uint32) string { return cell + "-" + strconv.FormatUint(uint64(uid), 10) }

// ParseAlias splits a tablet alias of the form CELL-UID.
func ParseAlias(alias string) (cell string, uid uint32, err error) {
	i := strings.LastIndexByte(alias, '-')
	if i < 0 {
		return "", 0, fmt.Errorf("tablet alias %q: expected CELL-NUMBER, such as zone1-101: %w", alias, ErrInvalid)
	}
	if err := ValidateCellName(alias[:i]); err != nil {
		return "", 0, fmt.Errorf("tablet alias %q: %w", alias, err)
	}
	n, err := strconv.ParseUint(alias[i+1:], 10, 32)
	// A second spelling of the number would give the same tablet another key.
	if err != nil || n == 0 || Alias(alias[:i], uint32(n)) != alias {
		return "", 0, fmt.Errorf("tablet alias %q: the number must be 1 to 4294967295 without leading zeros: %w",
			alias, ErrInvalid)
	}
	return alias[:i], uint32(n), nil
}

// ValidateWorkflowID checks that id has the form KEYSPACE.NAME, where NAME has 1 to 64 letters,
// digits, underscores or hyphens.
func ValidateWorkflowID(id string) error {
	keyspace, name, found := strings.Cut(id, ".")
	ok := func(c byte) bool { return isWordByte(c) || c == '-' }
	validName := name != "" && len(name) <= maxWorkflowName && allBytes(name, ok)
	if !found || !validName {
		return fmt.Errorf("workflow %.80q: expected KEYSPACE.NAME with a name of 1 to %d letters, digits, "+
			"underscores or hyphens: %w", id, maxWorkflowName, ErrInvalid)
	}
	return ValidateKeyspaceName(keyspace)
}

// ParseShardPath splits and validates KEYSPACE/SHARD.
func ParseShardPath(path string) (keyspace, shard string, err error) {
	keyspace, shard, found := strings.Cut(path, "/")
	if !found {
		return "", "", fmt.Errorf("shard %q: expected KEYSPACE/SHARD: %w", path, ErrInvalid)
	}
	if err := ValidateKeyspaceName(keyspace); err != nil {
		return "", "", err
	}
	return keyspace, shard, ValidateShardName(shard)
}

// ShardLock returns the name of the lock that must be held to change a shard's record or servers.
func ShardLock(keyspace, shard string) string { return "shards/" + keyspace + "/" + shard }

// HomeReservation returns the exclusive reservation that a workflow holds while it moves a
// database.
func HomeReservation(database string) string { return "home of " + database }

// RecoveryReservation returns the exclusive reservation that a recovery workflow holds, so that a
// shard has only one recovery at a time.
func RecoveryReservation(keyspace, shard string) string {
	return RecoveryReservationPrefix + keyspace + "/" + shard
}

// RecoveryReservationPrefix is the common prefix of all recovery reservations.
const RecoveryReservationPrefix = "recovery "

func validateLockName(name string) error {
	ok := func(c byte) bool { return c > 0x20 && c < 0x7f }
	if name == "" || len(name) > maxLockName || !allBytes(name, ok) {
		return fmt.Errorf("lock name %q: %w", name, ErrInvalid)
	}
	return nil
}

func validateNodeName(name string) error {
	ok := func(c byte) bool { return c >= 0x20 && c != 0x7f }
	if name == "" || len(name) > maxLockName || !allBytes(name, ok) {
		return fmt.Errorf("control node name %q: use 1 to %d bytes without control characters: %w",
			name, maxLockName, ErrInvalid)
	}
	return nil
}

func isWordByte(c byte) bool {
	digit := '0' <= c && c <= '9'
	lower := 'a' <= c && c <= 'z'
	upper := 'A' <= c && c <= 'Z'
	letter := lower || upper
	return c == '_' || digit || letter
}

func allBytes(s string, ok func(byte) bool) bool {
	for i := range len(s) {
		if !ok(s[i]) {
			return false
		}
	}
	return true
}

// Keys are paths without a leading slash. The Store prepends the cluster prefix.
const (
	namesPrefix       = "names/"
	keyspacesPrefix   = "keyspaces/"
	databaseIndex     = "databases/"
	tabletsPrefix     = "tablets/"
	usersPrefix       = "users/"
	locksPrefix       = "locks/"
	leasesPrefix      = "leases/"
	leaseBlocksPrefix = "lease_blocks/"
	lossesPrefix      = "losses/"
	movementsPrefix   = "movements/"
	nodesPrefix       = "nodes/"
	policyKey         = "orchestrator_policy"
	routingRulesKey   = "routing_rules"
	queryRulesKey     = "query_rules"
	// The transaction that finishes a workflow moves its record from openPrefix to finishedPrefix
	// and releases its reservations.
	workflowsPrefix    = "workflows/"
	openPrefix         = workflowsPrefix + "open/"
	finishedPrefix     = workflowsPrefix + "finished/"
	reservationsPrefix = workflowsPrefix + "reservations/"
	claimsPrefix       = workflowsPrefix + "claims/"
	recordSuffix       = "/record"
)

func nameKey(keyspace string) string        { return namesPrefix + keyspace }
func keyspacePrefix(keyspace string) string { return keyspacesPrefix + keyspace + "/" }
func keyspaceKey(keyspace string) string    { return keyspacesPrefix + keyspace + recordSuffix }
func shardsPrefix(keyspace string) string   { return keyspacesPrefix + keyspace + "/shards/" }
func shardPrefix(keyspace, shard string) string {
	return shardsPrefix(keyspace) + shard + "/"
}
func shardKey(keyspace, shard string) string { return shardsPrefix(keyspace) + shard + recordSuffix }
func tabletKey(keyspace, shard, alias string) string {
	return shardPrefix(keyspace, shard) + "tablets/" + alias
}
func locatorKey(alias string) string           { return tabletsPrefix + alias }
func userKey(name string) string               { return usersPrefix + name }
func lockKey(name string) string               { return locksPrefix + name }
func openKey(id string) string                 { return openPrefix + id }
func reservationKey(reservation string) string { return reservationsPrefix + reservation }
func finishedKey(id string, createdAt time.Time) string {
	// The fixed width makes the keys of one ID sort by creation time.
	return fmt.Sprintf("%s%s/%020d", finishedPrefix, id, createdAt.UnixNano())
}
func nodeKey(name string) string             { return nodesPrefix + name }
func movementKey(workflow string) string     { return movementsPrefix + workflow }
func leaseKey(keyspace, shard string) string { return leasesPrefix + keyspace + "/" + shard }
func leaseBlockKey(keyspace, shard string, term uint64) string {
	return fmt.Sprintf("%s%s/%s/%d", leaseBlocksPrefix, keyspace, shard, term)
}

func databasesPrefix(keyspace string) string { return keyspacePrefix(keyspace) + "databases/" }
func databasePrefix(keyspace, name string) string {
	return databasesPrefix(keyspace) + url.PathEscape(name) + "/"
}
func databaseKey(keyspace, name string) string { return databasePrefix(keyspace, name) + "record" }

func vschemaKey(keyspace, database string) string {
	return databasePrefix(keyspace, database) + "vschema"
}

// databaseNameKey holds the keyspace of a database.
func databaseNameKey(name string) string { return DatabaseNamesRange + url.PathEscape(name) }

// serverNameKey holds the database that has a name on the servers of a keyspace.
func serverNameKey(keyspace, dbName string) string {
	return databaseIndex + "servers/" + keyspace + "/" + url.PathEscape(dbName)
}

// DatabaseOfKey returns the database whose record or vschema is at key. Both results are empty for
// any other key.
func DatabaseOfKey(key string) (keyspace, database string) {
	if class := Classify(key); class != ClassDatabase && class != ClassVSchema {
		return "", ""
	}
	keyspace, rest, _ := strings.Cut(strings.TrimPrefix(key, keyspacesPrefix), "/")
	escaped, _, _ := strings.Cut(strings.TrimPrefix(rest, "databases/"), "/")
	database, err := url.PathUnescape(escaped)
	if err != nil {
		return "", ""
	}
	return keyspace, database
}

// OwnerOfKey returns the keyspace and the shard to which a key belongs. Each is empty if there is
// none.
func OwnerOfKey(key string) (keyspace, shard string) {
	rest, isInKeyspace := strings.CutPrefix(key, keyspacesPrefix)
	if !isInKeyspace {
		return "", ""
	}
	keyspace, _, _ = strings.Cut(rest, "/")
	_, _, shard, _ = parseKeyspaceKey(key)
	return keyspace, shard
}

// parseKeyspaceKey parses a key under keyspaces/. shard and alias are empty if they do not apply to
// the kind.
func parseKeyspaceKey(key string) (kind Class, keyspace, shard, alias string) {
	parts := strings.Split(strings.TrimPrefix(key, keyspacesPrefix), "/")
	switch {
	case len(parts) == 2 && parts[1] == "record":
		return ClassKeyspace, parts[0], "", ""
	case len(parts) == 4 && parts[1] == "databases" && parts[3] == "record":
		return ClassDatabase, parts[0], "", ""
	case len(parts) == 4 && parts[1] == "databases" && parts[3] == "vschema":
		return ClassVSchema, parts[0], "", ""
	case len(parts) == 4 && parts[1] == "shards" && parts[3] == "record":
		return ClassShard, parts[0], parts[2], ""
	case len(parts) == 5 && parts[1] == "shards" && parts[3] == "tablets":
		return ClassTablet, parts[0], parts[2], parts[4]
	}
	return ClassOther, "", "", ""
}
