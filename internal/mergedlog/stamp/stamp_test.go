package stamp

import (
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/undo/label"
)

func TestFromLabel(t *testing.T) {
	for logged, want := range map[string]Label{
		"DELETE FROM t":                              {},
		"DELETE FROM t\n/* pelorus ann */":           {Role: Routed},
		"DELETE FROM t\n/* pelorus ann:ff.5 */":      {Stamp: 255, Role: Routed | Copy},
		"DELETE FROM t\n/* pelorus ann:ff.0 QUJD */": {Stamp: 255},
		// Only the gateway's label counts, which is the last.
		"DO 1\n/* pelorus x:1.8 */\n/* pelorus ann */": {Role: Routed},
		"DO '\n/* pelorus x:1.8 */'":                   {},
		// Nothing of a damaged label is believed.
		"DO 1\n/* pelorus x:-1.8 */":               {},
		"DO 1\n/* pelorus x:8000000000000000.8 */": {},
		"DO 1\n/* pelorus x:1 */":                  {},
	} {
		if got := FromLabel([]byte(logged)); got != want {
			t.Errorf("%q gives %+v, want %+v", logged, got, want)
		}
	}
}

func TestFromSavepoint(t *testing.T) {
	for logged, want := range map[string]Savepoint{
		"`_pelorus_commit_ff`":    {Commit, 255},
		`"_pelorus_run_10"`:       {Run, 16},
		"_pelorus_lost_locks_0":   {Kind: LostLocks},
		"`_pelorus_commit_-1`":    {Kind: Commit},
		"`active_record_1`":       {},
		"`my_pelorus_commit_ff`":  {},
		"`_pelorus_statement_ff`": {},
	} {
		if got := FromSavepoint(logged); got != want {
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
		if FromLabel([]byte(sql)).Stamp < 0 || FromSavepoint(sql).Stamp < 0 || OfTransaction(sql) < 0 {
			t.Errorf("%q has a negative stamp", sql)
		}
		if FromSavepoint(sql).Kind != "" && !strings.Contains(sql, "_pelorus") {
			t.Errorf("a client may set savepoint %q", sql)
		}
		for end := range len(sql) + 1 { // a statement in stored code can end anywhere
			if FromLabel([]byte(sql[:end])).Stamp != 0 && !IsImitated([]byte(sql)) {
				t.Errorf("the label in %q is overlooked", sql)
			}
		}
		if at <= 0 {
			return
		}
		want := Label{Stamp: at, Role: Role(role)}
		mark := want.AppendMark(nil)
		logged := label.Append(nil, []byte(sql), user, mark, []byte(user))
		if got := FromLabel(logged); got != want || len(mark) > MaxMarkBytes {
			t.Errorf("%q gives %+v, want %+v", logged, got, want)
		}
		const maxNameLength = 64
		for _, s := range []Savepoint{{Commit, at}, {Run, at}, {LostLocks, at}} {
			if got := FromSavepoint("`" + s.Name() + "`"); got != s || len(s.Name()) > maxNameLength {
				t.Errorf("%s gives %+v", s.Name(), got)
			}
		}
	})
}
