package undolog

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/changes/undo/label"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// noteBytes estimates the memory of a note.
const noteBytes = 200

// note is one fact about a transaction. A rollback to a savepoint discards the later ones, so they
// are added up only at the end.
type note struct {
	user      string
	statement *undov1.Statement
	count     *undov1.TableCount
	// commitID and peers describe a step of an atomic commit.
	commitID string
	peers    []string
	// isStream is true for the progress of a workflow that copies rows.
	isStream bool
	// checksKeys is true if count has rows that were written with foreign_key_checks on.
	checksKeys bool
}

// FindParts implements the API.
func (s *Service) FindParts(
	ctx context.Context, request *connect.Request[undov1.FindPartsRequest],
) (*connect.Response[undov1.FindPartsResponse], error) {
	conn, release, err := s.connect(ctx, true)
	if err != nil {
		return nil, err
	}
	defer release()
	files, err := listFiles(ctx, conn)
	if err != nil {
		return nil, err
	}

	req := request.Msg
	res := new(undov1.FindPartsResponse)
	wanted := len(req.GetKeys())
	isBySize := wanted == 0 && !req.GetFilter().GetNewestFirst()
	// A listing wants the newest or the largest parts, and one more shows that it is incomplete. A
	// search by key starts near its transactions, and may have no end.
	if wanted == 0 {
		wanted = int(req.GetFilter().GetLimit()) + 1
		slices.Reverse(files)
	}
	for _, f := range files {
		tooLate := req.Until != nil && f.first.After(req.GetUntil().AsTime())
		hasEnough := len(res.Parts) >= wanted && !isBySize
		if tooLate || f.last.Before(req.GetSince().AsTime()) || hasEnough {
			continue
		}
		from, created, err := f.start(conn.IsMariaDB())
		if err != nil {
			return nil, err
		}
		lacksEarlier := f.first.IsZero() && from.String() != ""
		if lacksEarlier && created.After(req.GetSince().AsTime()) {
			res.Oldest = timestamppb.New(created)
		}
		found := finder{req: req, shard: s.cfg.Shard, position: from.String(), keep: wanted, isBySize: isBySize}
		cfg := tailer.Config[[]note]{From: from, Decode: found.decode, Annotate: annotate}
		if err := scan(ctx, s, cfg, f.end, found.visit, found.restart); err != nil {
			return nil, err
		}
		slices.Reverse(found.parts)
		res.Parts = append(res.Parts, found.parts...)
		if isBySize {
			slices.SortStableFunc(res.Parts, func(a, b *undov1.Part) int { return compareSizes(b, a) })
		}
		res.Parts = res.Parts[:min(len(res.Parts), wanted)]
	}
	if len(req.GetKeys()) == 0 && len(res.Parts) == wanted {
		res.Parts = res.Parts[:wanted-1]
		res.Truncated = new(true)
	}
	return connect.NewResponse(res), nil
}

func compareSizes(a, b *undov1.Part) int {
	return cmp.Compare(undo.TotalRows(a.GetTables()), undo.TotalRows(b.GetTables()))
}

// finder collects the newest or the largest matching parts of one file, in ascending order.
type finder struct {
	req             *undov1.FindPartsRequest
	shard, position string
	keep            int
	isBySize        bool
	parts           []*undov1.Part

	// These describe the transaction that is being read.
	part     *undov1.Part
	commitID string
	origin   origin
	// statement is the last one, until it has changed a user's table.
	statement *note
}

func (f *finder) restart() error {
	f.parts = nil
	f.part = nil
	return nil
}

func annotate(notes []note, logged []byte, keys marker.Keyring) []note {
	parsed, labeled := label.Parse(keys, logged)
	user, text := parsed.User, logged
	if labeled {
		text = parsed.Statement
	}
	shown := string(text[:min(len(text), label.MaxStatementBytes)])
	if len(text) > label.MaxStatementBytes {
		shown += "..."
	}
	return append(notes, note{
		user:      strings.ToValidUTF8(user, "?"),
		statement: &undov1.Statement{Labeled: &labeled, Text: new(strings.ToValidUTF8(shown, "?"))},
	})
}

// decode runs on the tailer's goroutine, so it uses only the request.
func (f *finder) decode(notes []note, rows *event.Rows) ([]note, int, error) {
	t := rows.Table
	if t.Database+"."+t.Name == move.StreamTable {
		return append(notes, note{isStream: true}), noteBytes, nil
	}
	if t.Database == flavor.Sidecar {
		step, found := commitStep(rows)
		if !found {
			return notes, 0, rows.Err()
		}
		return append(notes, step), noteBytes, rows.Err()
	}
	if !isUserTable(t, f.req.GetDatabases()) {
		return notes, 0, nil
	}
	var n uint64
	for rows.Next() {
		n++
	}
	count := &undov1.TableCount{Database: new(f.req.GetDatabases()[t.Database]), Table: &t.Name}
	switch rows.Change {
	case event.Insert:
		count.Inserted = &n
	case event.Update:
		count.Updated = &n
	case event.Delete:
		count.Deleted = &n
	}
	return append(notes, note{count: count, checksKeys: !rows.NoForeignKeyChecks}), noteBytes, rows.Err()
}

// commitStep recognizes the rows that tie the parts of an atomic commit together. The coordinator
// inserts the decision in its part, and each participant deletes its redo record in its own.
func commitStep(rows *event.Rows) (step note, found bool) {
	decides := rows.Table.Name == "decision" && rows.Change == event.Insert
	participates := rows.Table.Name == redo.Table && rows.Change == event.Delete
	for (decides || participates) && rows.Next() {
		// An agent that has seen the record too late can insert "abort" after the gateway has
		// committed and has deleted its own decision. That row belongs to no part.
		if decides && text(rows.After(), "state") == string(redo.Abort) {
			continue
		}
		if decides {
			peers := strings.Split(text(rows.After(), "participants"), ",")
			return note{commitID: text(rows.After(), "txn_id"), peers: peers}, true
		}
		if record := rows.Before(); text(record, "seq") == "0" {
			return note{commitID: text(record, "txn_id"), peers: []string{text(record, "coordinator")}}, true
		}
	}
	return note{}, false
}

// text returns a column of a sidecar table. One that cannot be read leaves a peer without a name,
// which no undo accepts.
func text(r *event.Row, column string) string {
	i := slices.IndexFunc(r.Table().Columns, func(c event.Column) bool { return c.Name == column })
	if i < 0 {
		return ""
	}
	value, _ := r.AppendText(nil, i)
	return string(value)
}

func (f *finder) visit(txn *tailer.Txn[[]note]) error {
	if f.part == nil {
		f.part = new(undov1.Part)
		f.commitID = ""
		f.origin = origin{}
		f.statement = nil
	}
	for i := range txn.Rows {
		f.add(&txn.Rows[i])
	}
	if txn.More {
		return nil
	}
	part := f.part
	f.part = nil
	if !f.origin.isClient() {
		return nil
	}
	identity := f.commitID
	if identity == "" {
		identity = f.shard + " " + txn.ID.String()
	}
	part.Key = new(undo.Key(identity))
	part.Gtid = new(txn.ID.String())
	part.Position = &f.position
	part.Committed = timestamppb.New(txn.Time)
	if !f.matches(part) {
		return nil
	}
	at := len(f.parts)
	if f.isBySize {
		at = sort.Search(at, func(i int) bool { return compareSizes(f.parts[i], part) > 0 })
	}
	f.parts = slices.Insert(f.parts, at, part)
	f.parts = f.parts[max(0, len(f.parts)-f.keep):]
	return nil
}

func (f *finder) add(n *note) {
	switch {
	case n.statement != nil:
		f.statement = n
		f.origin.isLabeled = f.origin.isLabeled || n.statement.GetLabeled()
	case n.isStream:
		f.origin.isStream = true
	case n.count == nil:
		f.commitID = n.commitID
		f.part.Peers = n.peers
		f.origin.isBranch = true
	default:
		f.origin.checksKeys = f.origin.checksKeys || n.checksKeys
		f.part.Tables = undo.AddCount(f.part.Tables, n.count)
		if f.statement == nil {
			return
		}
		s := f.statement.statement
		if s.GetLabeled() {
			f.part.User = new(f.statement.user)
		}
		isListed := func(other *undov1.Statement) bool { return other.GetText() == s.GetText() }
		if len(f.part.Statements) < undo.MaxStatements && !slices.ContainsFunc(f.part.Statements, isListed) {
			f.part.Statements = append(f.part.Statements, s)
		}
		f.statement = nil
	}
}

func (f *finder) matches(part *undov1.Part) bool {
	if keys := f.req.GetKeys(); len(keys) > 0 {
		return slices.Contains(keys, part.GetKey())
	}
	filter := f.req.GetFilter()
	committed := part.GetCommitted().GetSeconds()
	inPeriod := committed >= filter.GetSince().GetSeconds() && committed <= filter.GetUntil().GetSeconds()
	return inPeriod && undo.Matches(filter, part.GetUser(), part.GetTables())
}
