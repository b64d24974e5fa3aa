package errant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// Binlogs locates a local server's binlog files.
type Binlogs struct {
	// Dir is the server's data directory, which contains the binlogs.
	Dir string
	// Tool is the path of mysqlbinlog or mariadb-binlog.
	Tool string
	// End is where scanning stops. The zero value means the end of the last binlog.
	End EndPosition
}

// EndPosition is a transaction boundary in the binlogs. Events after it are ignored.
type EndPosition struct {
	// File is the base name of a binlog, and Size is the byte offset in it.
	File string
	Size int64
}

// Server holds a server's executed GTIDs. Purged is gtid_purged and applies only to MySQL.
type Server struct {
	Executed, Purged gtid.Position
}

// Primary holds a primary's executed GTIDs. State applies only to MariaDB: it is the last GTID of
// each originating server in the primary's history.
type Primary struct {
	Executed gtid.Position
	State    []gtid.Triple
}

// With returns p extended by transactions that need not be saved, given as a MySQL GTID set or a
// MariaDB binlog state. It ignores invalid text.
//
// A clone can contain transactions that a failover discards before the clone replicates. It has no
// binlogs to save them from, but its donor does.
func (p Primary) With(gtids string) Primary {
	if set, isMySQL := p.Executed.Set(); isMySQL {
		if more, err := gtid.ParseSet(gtids); err == nil {
			p.Executed = gtid.FromSet(set.Union(more))
		}
	} else if more, err := gtid.ParseTriples(gtids); err == nil {
		p.State = slices.Concat(p.State, more)
	}
	return p
}

// has reports whether a MariaDB transaction is in the primary's history. It relies on each server
// assigning increasing sequence numbers.
func (p Primary) has(t gtid.Triple) bool {
	for _, s := range p.last() {
		if s.Domain == t.Domain && s.Server == t.Server && s.Seq >= t.Seq {
			return true
		}
	}
	return false
}

// last returns the last MariaDB GTID of each server. A server may appear twice.
func (p Primary) last() []gtid.Triple {
	d, _ := p.Executed.Domains()
	return append(slices.Clone([]gtid.Triple(d)), p.State...)
}

// Found holds the errant transactions found on a server.
type Found struct {
	// Unsaved describes the errant transactions that have been purged from the binlogs.
	Unsaved string

	set      gtid.Set  // MySQL: errant GTIDs that are not purged
	files    []string  // MySQL: binlogs that may contain them
	purged   gtid.Set  // MySQL: errant GTIDs that are not in the binlogs
	trimmed  gtid.Set  // MySQL: those of them that a rewind has saved
	segments []segment // byte ranges of the transactions; used instead of files
}

// segment is the selection of transactions from one binlog.
type segment struct {
	file string
	head int64 // end offset of the format description
	list []binlog.Transaction
}

// Empty reports whether there are no errant transactions.
func (f Found) Empty() bool { return f.String() == "" }

// Saveable returns the GTIDs that can be saved, as a MySQL GTID set or a list of MariaDB GTIDs.
func (f Found) Saveable() string {
	if !f.set.Empty() {
		return f.set.String()
	}
	return strings.Join(f.mariaDBGTIDs(), ",")
}

// mariaDBGTIDs returns the GTIDs of the MariaDB transactions.
func (f Found) mariaDBGTIDs() []string {
	var out []string
	for _, p := range f.segments {
		for _, t := range p.list {
			out = append(out, t.GTID.String())
		}
	}
	return out
}

// String returns all errant GTIDs, including the purged ones.
func (f Found) String() string {
	parts := []string{f.Saveable(), f.trimmed.String(), f.Unsaved}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), ",")
}

// Find returns the server's errant transactions. The primary's position must have been read after
// the server's.
func (l Binlogs) Find(local Server, primary Primary) (Found, error) {
	if local.Executed.Flavor() == gtid.MariaDB {
		return l.findMariaDB(local, primary)
	}
	diff, err := local.Executed.Subtract(primary.Executed)
	if err != nil {
		return Found{}, fmt.Errorf("compare the server with its primary: %w", err)
	}
	purged, _ := local.Purged.Set()
	gone := diff.Set().Intersect(purged)
	found := Found{Unsaved: gone.String(), purged: gone, set: diff.Set().Subtract(gone)}
	if found.set.Empty() {
		return found, nil
	}
	found.files, err = l.filesSince(func(before gtid.Set) bool { return before.Intersect(found.set).Empty() })
	if err == nil && found.files == nil {
		err = fmt.Errorf("the binlogs in %s no longer contain transactions %s", l.Dir, found.set)
	}
	return found, err
}

// filesSince returns the MySQL binlogs starting at the newest one whose Previous_gtids set
// satisfies ok. It returns nil if none does.
func (l Binlogs) filesSince(ok func(before gtid.Set) bool) ([]string, error) {
	files, err := l.files()
	if err != nil {
		return nil, err
	}
	for i, file := range slices.Backward(files) {
		head, err := readHead(file)
		if err != nil {
			return nil, err
		}
		if ok(head.Before) {
			return files[i:], nil
		}
	}
	return nil, nil
}

// FindStopped is like Find for a stopped server. It uses only the contents of the binlogs.
func (l Binlogs) FindStopped(ctx context.Context, primary Primary) (Found, error) {
	if primary.Executed.Flavor() == gtid.MariaDB {
		return l.findMariaDB(Server{}, primary)
	}
	has, _ := primary.Executed.Set()
	files, err := l.filesSince(has.Contains)
	if err != nil {
		return Found{}, err
	}
	var found Found
	// Even the oldest binlog follows transactions that the primary lacks, so those have been
	// purged.
	if files == nil {
		if files, err = l.files(); err != nil {
			return found, err
		}
		head, err := readHead(files[0])
		if err != nil {
			return found, err
		}
		found.purged = head.Before.Subtract(has)
		found.Unsaved = found.purged.String()
	}
	if found.set, err = l.gtidsNotIn(ctx, has, files); err != nil {
		return found, fmt.Errorf("compare the server's binary logs with its primary: %w", err)
	}
	if !found.set.Empty() {
		found.files = files
	}
	return found, nil
}

// findMariaDB checks every transaction, from the newest binlog back to one whose starting state the
// primary contains. It cannot stop at the first common transaction, because a replica may have
// continued to replicate after an errant one.
func (l Binlogs) findMariaDB(local Server, primary Primary) (Found, error) {
	files, err := l.files()
	if err != nil {
		return Found{}, err
	}
	var found Found
	for i, file := range slices.Backward(files) {
		head, err := readHead(file)
		if err != nil {
			return found, err
		}
		list, err := l.transactions(file)
		if err != nil {
			return found, err
		}
		if err := checkSingleDomain(list); err != nil {
			return found, err
		}
		if extra := slices.DeleteFunc(list,
			func(t binlog.Transaction) bool { return primary.has(t.GTID) }); len(extra) > 0 {
			found.segments = append([]segment{{file: file, head: head.End, list: extra}}, found.segments...)
		}
		if len(head.State) == 0 {
			continue
		}
		missing := slices.DeleteFunc(head.State, primary.has)
		if len(missing) == 0 {
			return found, nil
		}
		if i == 0 {
			found.Unsaved = describePurged(missing)
			return found, nil
		}
	}
	// The binlogs start from an empty state, so every executed transaction must be in them or on
	// the primary.
	if len(found.segments) == 0 {
		d, _ := local.Executed.Domains()
		found.Unsaved = describePurged(slices.DeleteFunc(slices.Clone(d), primary.has))
	}
	return found, nil
}

// describePurged describes purged transactions by their last GTIDs. It returns "" if there are
// none.
func describePurged(last []gtid.Triple) string {
	var out []string
	for _, t := range last {
		out = append(out, t.String()+" and before")
	}
	return strings.Join(out, ", ")
}

// checkSingleDomain rejects transactions from several GTID domains, because they have no total
// order.
func checkSingleDomain(list []binlog.Transaction) error {
	for _, t := range list {
		if t.GTID.Domain != list[0].GTID.Domain {
			return fmt.Errorf("the server has transactions in GTID domains %d and %d, but only one domain is "+
				"supported; save them manually with mariadb-binlog",
				list[0].GTID.Domain, t.GTID.Domain)
		}
	}
	return nil
}

// indexFile lists the binary logs, the oldest first.
const indexFile = "binlog.index"

func (l Binlogs) files() ([]string, error) {
	b, err := os.ReadFile(filepath.Join(l.Dir, indexFile))
	if err != nil {
		return nil, fmt.Errorf("list the server's binary logs: %w", err)
	}
	var out []string
	for line := range strings.Lines(string(b)) {
		if name := strings.TrimSpace(line); name != "" {
			// The index may hold relative or absolute paths, but the files are always in Dir.
			out = append(out, filepath.Join(l.Dir, filepath.Base(name)))
		}
	}
	// A damaged index keeps the server from starting, but its binlogs must still be saved.
	if len(out) == 0 || slices.ContainsFunc(out, func(path string) bool { return !isBinlog(path) }) {
		if out, err = l.listDir(); err != nil {
			return nil, fmt.Errorf("list the server's binary logs: %w", err)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("the server has no binary logs: %w", fs.ErrNotExist)
	}
	if l.End.File == "" {
		return out, nil
	}
	last := slices.Index(out, filepath.Join(l.Dir, l.End.File))
	if last < 0 {
		return nil, fmt.Errorf("binlog %s no longer exists on the server", l.End.File)
	}
	return out[:last+1], nil
}

// binlogName matches the base name of a binlog. The number has at least six digits.
var binlogName = regexp.MustCompile(`^binlog\.[0-9]{6,}$`)

func isBinlog(path string) bool { return binlogName.MatchString(filepath.Base(path)) }

// listDir returns the binlogs in the directory, oldest first.
func (l Binlogs) listDir() ([]string, error) {
	entries, err := os.ReadDir(l.Dir)
	var out []string
	for _, e := range entries {
		if isBinlog(e.Name()) {
			out = append(out, filepath.Join(l.Dir, e.Name()))
		}
	}
	// The entries are sorted by name, which puts 1000000 before 999999.
	slices.SortStableFunc(out, func(a, b string) int { return cmp.Compare(len(a), len(b)) })
	return out, err
}

// transactions returns the transactions in a binlog, up to l.End.
func (l Binlogs) transactions(path string) ([]binlog.Transaction, error) {
	if filepath.Base(path) == l.End.File {
		return readTransactions(path, 0, l.End.Size)
	}
	return readTransactions(path, 0, math.MaxInt64)
}

func readHead(path string) (binlog.Head, error) {
	f, err := os.Open(path)
	if err != nil {
		return binlog.Head{}, fmt.Errorf("read a binary log: %w", err)
	}
	defer f.Close()
	head, err := binlog.ReadHead(f)
	if err != nil {
		return head, fmt.Errorf("read %s: %w", path, err)
	}
	return head, nil
}

// readTransactions lists the MariaDB transactions that start at or after offset from. It reads at
// most size bytes of the file.
func readTransactions(path string, from, size int64) ([]binlog.Transaction, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read a binary log: %w", err)
	}
	defer f.Close()
	list, err := binlog.Transactions(io.LimitReader(f, size), from)
	if errors.Is(err, binlog.ErrFormat) { // a full disk can corrupt the binlog
		return nil,
			fmt.Errorf("read %s: %w; back up that file, then discard this server's errant transactions with "+
				"\"pelorus tablet clone --force\"", path, err)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return list, nil
}
