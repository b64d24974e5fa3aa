// Package undo has the decisions of "pelorus undo": it joins the shards' parts of a transaction,
// and computes the net change of each row. Agents read the binlogs (agent/undolog), and a control
// node writes the rows back through a gateway (ops/undo). See docs/design/undo.md.
package undo

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
)

const (
	// MaxMessageBytes limits a statement or a result between a control node and a gateway.
	MaxMessageBytes = 256 << 20
	// MaxStatements limits the statements that are listed for a transaction.
	MaxStatements = 10
	keyBytes      = 6
)

// Key returns the key of a transaction's parts. identity is the ID of an atomic commit, or for a
// transaction on one shard, its shard and GTID.
func Key(identity string) string {
	sum := sha256.Sum256([]byte(identity))
	return hex.EncodeToString(sum[:keyBytes])
}

// ID names a transaction. Its database and time say where to look, so that no index is needed.
type ID struct {
	Database string
	Time     time.Time // in whole seconds
	Key      string
}

// String returns DATABASE.TIME-KEY, with the Unix time in base 36.
func (id ID) String() string {
	return id.Database + "." + strconv.FormatInt(id.Time.Unix(), 36) + "-" + id.Key
}

// ParseID is the inverse of ID.String.
func ParseID(text string) (ID, error) {
	dot := strings.LastIndexByte(text, '.')
	when, key, _ := strings.Cut(text[dot+1:], "-")
	seconds, timeErr := strconv.ParseUint(when, 36, 36)
	decoded, keyErr := hex.DecodeString(key)
	validKey := keyErr == nil && len(decoded) == keyBytes
	if dot <= 0 || timeErr != nil || !validKey {
		return ID{}, fmt.Errorf("%q is not the ID of a transaction; take one from `pelorus undo list`", text)
	}
	return ID{Database: text[:dot], Time: time.Unix(int64(seconds), 0), Key: hex.EncodeToString(decoded)}, nil
}

// Parts holds the known parts of one transaction by "keyspace/shard".
type Parts map[string]*undov1.Part

// Shards returns the shards of the parts in order.
func (p Parts) Shards() []string {
	var shards []string
	for shard := range p {
		shards = append(shards, shard)
	}
	slices.Sort(shards)
	return shards
}

// Missing returns the shards that must have a part too.
func (p Parts) Missing() (shards []string) {
	for _, part := range p {
		for _, peer := range part.GetPeers() {
			if p[peer] == nil {
				shards = append(shards, peer)
			}
		}
	}
	slices.Sort(shards)
	return slices.Compact(shards)
}

// Committed returns the time of the first commit. A replay can come much later.
func (p Parts) Committed() (first time.Time) {
	for _, part := range p {
		if t := part.GetCommitted().AsTime(); first.IsZero() || t.Before(first) {
			first = t
		}
	}
	return first
}

// Role says how a table's rows take part in an undo.
type Role int

// The roles.
const (
	// Ordinary tables have each row on one shard.
	Ordinary Role = iota
	// Replicated tables have all rows on each shard, so one part has all changes.
	Replicated
	// Derived tables are written by gateways along with others, as lookup tables are. An undo
	// leaves them to the gateway.
	Derived
)

// Describe returns the transaction as a client knows it, without its ID.
func (p Parts) Describe(roleOf func(database, table string) Role) *undov1.Transaction {
	out := &undov1.Transaction{Shards: p.Shards()}
	var statements []*undov1.Statement
	for _, shard := range out.Shards {
		part := p[shard]
		if out.User == nil {
			out.User = part.User
		}
		statements = append(statements, part.GetStatements()...)
		for _, count := range part.GetTables() {
			role := roleOf(count.GetDatabase(), count.GetTable())
			hasCopy := role == Replicated && FindCount(out.Tables, count.GetDatabase(), count.GetTable()) != nil
			if role != Derived && !hasCopy {
				out.Tables = AddCount(out.Tables, count)
			}
		}
	}
	// The others may be what a gateway has derived from the labeled ones.
	if slices.ContainsFunc(statements, (*undov1.Statement).GetLabeled) {
		statements = slices.DeleteFunc(statements, func(s *undov1.Statement) bool { return !s.GetLabeled() })
	}
	for _, s := range statements {
		if len(out.Statements) < MaxStatements && !slices.Contains(out.Statements, s.GetText()) {
			out.Statements = append(out.Statements, s.GetText())
		}
	}
	slices.SortFunc(out.Tables, func(a, b *undov1.TableCount) int {
		return cmp.Or(cmp.Compare(Rows(b), Rows(a)), cmp.Compare(a.GetTable(), b.GetTable()))
	})
	return out
}

// FindCount returns the count of a table, or nil.
func FindCount(counts []*undov1.TableCount, database, table string) *undov1.TableCount {
	for _, c := range counts {
		if c.GetTable() == table && c.GetDatabase() == database {
			return c
		}
	}
	return nil
}

// AddCount adds a count to that of its table, and returns the list. It does not keep add.
func AddCount(counts []*undov1.TableCount, add *undov1.TableCount) []*undov1.TableCount {
	c := FindCount(counts, add.GetDatabase(), add.GetTable())
	if c == nil {
		return append(counts, proto.CloneOf(add))
	}
	c.Inserted = new(c.GetInserted() + add.GetInserted())
	c.Updated = new(c.GetUpdated() + add.GetUpdated())
	c.Deleted = new(c.GetDeleted() + add.GetDeleted())
	return counts
}

// Rows returns the number of changed rows.
func Rows(c *undov1.TableCount) uint64 { return c.GetInserted() + c.GetUpdated() + c.GetDeleted() }

// TotalRows returns the number of changed rows in all tables.
func TotalRows(counts []*undov1.TableCount) (rows uint64) {
	for _, c := range counts {
		rows += Rows(c)
	}
	return rows
}

// Matches reports whether a transaction, or a part of one, meets all conditions of a filter other
// than its times.
func Matches(filter *undov1.ListUndoableRequest, user string, counts []*undov1.TableCount) bool {
	var rows, inserted uint64
	for _, c := range counts {
		wantedTable := filter.GetTable() == "" || filter.GetTable() == c.GetTable()
		if c.GetDatabase() == filter.GetDatabase() && wantedTable {
			rows += Rows(c)
			inserted += c.GetInserted()
		}
	}
	wantedUser := filter.GetUser() == "" || filter.GetUser() == user
	wantedKind := filter.GetInserts() || rows > inserted
	return wantedUser && wantedKind && rows >= max(1, filter.GetMinRows())
}
