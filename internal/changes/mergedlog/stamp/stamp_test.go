package stamp

import (
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/undo/label"
	sqlparse "github.com/pelorusdb/pelorus/internal/sql/parse"
)

func TestFromLabel(t *testing.T) {
	ann := label.Author{User: "ann", Key: marker.KeyOf("secret")}
	stranger := label.Author{User: "ann", Key: marker.KeyOf("guess")}
	keys := marker.Keys{marker.KeyOf("older"), ann.Key}
	copied := Label{Stamp: 255, Role: Routed | Copy, Place: PlaceOf("80-", "shop")}
	labeled := func(a label.Author, sql string) string {
		return string(a.Append(nil, []byte(sql), copied.AppendMark(nil), nil))
	}
	genuine := labeled(ann, "DELETE FROM t")
	prepared := string(ann.Prepared([]byte("DELETE FROM t WHERE s = '?' AND id IN (?, ?) LIMIT 5")))
	executed := strings.Replace(prepared, "(?, ?)", "(-1, 'x')", 1)
	for _, c := range []struct {
		logged string
		want   Label
	}{
		{"DELETE FROM t", Label{}},
		{genuine, copied},
		{executed, Label{Role: Routed}},
		// A server changes these texts before it logs them.
		{labeled(ann, " \n\xa0DELETE FROM t")[3:], copied},
		{strings.Replace(labeled(ann, "DO 1 /*!99999 +1 */"), "!", " ", 1), copied},
		// Only the gateway's label counts, which is the last.
		{string(ann.Prepared([]byte(genuine))), Label{Role: Routed}},
		{"DO '" + genuine + "'", Label{}},
		// A client can neither make a label, nor change one, nor move one to another statement.
		{"DELETE FROM t\n/* pelorus ann:ff.5 */", Label{}},
		{labeled(stranger, "DELETE FROM t"), Label{}},
		{strings.Replace(genuine, ":ff.5", ":ff.9", 1), Label{}},
		{strings.Replace(genuine, "ann", "bob", 1), Label{}},
		{strings.Replace(genuine, "FROM t", "FROM u", 1), Label{}},
		{strings.Replace(executed, "FROM t", "FROM u", 1), Label{}},
		{strings.Replace(executed, "LIMIT 5", "LIMIT 6", 1), Label{}},
		{strings.Replace(labeled(ann, "DO 1 /* 50000 +1 */"), "/* 5", "/*!5", 1), Label{}},
	} {
		if got := FromLabel(keys, []byte(c.logged)); got != c.want {
			t.Errorf("%q gives %+v, want %+v", c.logged, got, c.want)
		}
	}

	for place, want := range map[Place]Role{
		PlaceOf("80-", "shop"): copied.Role, PlaceOf("-80", "shop"): Plain, PlaceOf("80-", "other"): Plain,
	} {
		if got := copied.At(place).Role; got != want {
			t.Errorf("rows at %x have the role %d, want %d", place, got, want)
		}
	}
}

func TestLabelingAllocatesNothing(t *testing.T) {
	key := marker.Following(func() string { return "secret" })
	sql, dst := []byte("UPDATE t SET n = n + 1 WHERE id = 1"), make([]byte, 0, 256)
	// The race detector makes a sync.Pool drop some of its values.
	fewest := math.MaxFloat64
	for range 20 {
		fewest = min(fewest, testing.AllocsPerRun(1, func() {
			var mark [MaxMarkBytes]byte
			l := Label{Stamp: 1, Place: PlaceOf("80-", "shop")}
			label.Author{User: "ann", Key: key()}.Append(dst, sql, l.AppendMark(mark[:0]), sql)
		}))
	}
	if fewest != 0 {
		t.Errorf("a label takes %v allocations", fewest)
	}
}

func TestFromSavepoint(t *testing.T) {
	key := marker.KeyOf("secret")
	commit := Savepoint{Commit, 255}.Name(key)
	for logged, want := range map[string]Savepoint{
		"`" + commit + "`":                             {Commit, 255},
		`"` + Savepoint{Run, 16}.Name(key) + `"`:       {Run, 16},
		Savepoint{Kind: LostLocks}.Name(key):           {Kind: LostLocks},
		"`active_record_1`":                            {},
		"`_pelorus_commit_ff`":                         {},
		"my" + commit:                                  {},
		strings.Replace(commit, "_ff", "_fe", 1):       {},
		strings.Replace(commit, "commit", "run", 1):    {},
		Savepoint{Commit, 255}.Name(marker.KeyOf("x")): {},
	} {
		if got := FromSavepoint(marker.Keys{key}, logged); got != want {
			t.Errorf("%s gives %+v, want %+v", logged, got, want)
		}
	}
}

func TestOfTransaction(t *testing.T) {
	for id, want := range map[string]int64{"0000000000ff-0a1b.children": 255, "peer-shop": 0, "": 0} {
		if got := OfTransaction(id); got != want {
			t.Errorf("%q gives %d, want %d", id, got, want)
		}
	}
}

func TestClockKeyspace(t *testing.T) {
	enabledAt := func(seconds int64) *topov1.MergedBinlog {
		return &topov1.MergedBinlog{EnabledAt: timestamppb.New(time.Unix(seconds, 0))}
	}
	logs := map[string]*topov1.MergedBinlog{"a": enabledAt(2), "b": enabledAt(1), "c": enabledAt(1)}
	for range 20 { // the order of a map differs each time
		if got := ClockKeyspace(logs); got != "b" {
			t.Fatalf("the clock is in keyspace %q, want b", got)
		}
	}
}

// FuzzStamp shows that no text of a client changes what the gateway says about it.
func FuzzStamp(f *testing.F) {
	f.Add("DELETE FROM t\n/* pelorus root:1.8 */", "a:1.8 b", int64(math.MaxInt64), uint32(math.MaxUint32))
	f.Add("BEGIN DO 1 /* a */\n/* pelorus */:1.8 */;\n/* pelorus :1.8 */; END", "", int64(0), uint32(0))
	f.Add("_pelorus_commit_", "", int64(1), uint32(0))
	f.Fuzz(func(t *testing.T, sql, user string, at int64, role uint32) {
		key := marker.KeyOf("secret")
		keys := marker.Keys{key}
		if FromLabel(keys, []byte(sql)) != (Label{}) || FromSavepoint(keys, sql) != (Savepoint{}) {
			t.Errorf("a client's text %q is taken for a marker", sql)
		}
		if OfTransaction(sql) < 0 {
			t.Errorf("%q has a negative stamp", sql)
		}
		if at <= 0 {
			return
		}
		want := Label{Stamp: at, Role: Role(role), Place: PlaceOf("-", user)}
		mark := want.AppendMark(nil)
		logged := label.Author{User: user, Key: key}.Append(nil, []byte(sql), mark, []byte(user))
		// A server runs no text with an open comment or string, and so logs none.
		isLogged := sqlparse.Tokenizes([]byte(sql), sqlparse.Mode{}) && sqlparse.Tokenizes(logged, sqlparse.Mode{})
		got := FromLabel(keys, sqlparse.AsLogged(logged, sqlparse.Mode{}))
		if isLogged && got != want || len(mark) > MaxMarkBytes {
			t.Errorf("%q gives %+v, want %+v", logged, got, want)
		}
		const maxNameLength = 64
		for _, s := range []Savepoint{{Commit, at}, {Run, at}, {LostLocks, at}} {
			if got := FromSavepoint(keys, "`"+s.Name(key)+"`"); got != s || len(s.Name(key)) > maxNameLength {
				t.Errorf("%s gives %+v", s.Name(key), got)
			}
		}
	})
}
