package undolog

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
)

func TestOnlyClientsAreFound(t *testing.T) {
	rows := func(checksKeys bool) note {
		count := &undov1.TableCount{Database: new("shop"), Table: new("t"), Deleted: new(uint64(1))}
		return note{count: count, checksKeys: checksKeys}
	}
	text := func(isLabeled bool) note { return note{statement: &undov1.Statement{Labeled: &isLabeled}} }
	now := time.Unix(1_800_000_000, 0)
	filter := &undov1.ListUndoableRequest{
		Database: new("shop"), Since: timestamppb.New(now), Until: timestamppb.New(now),
	}
	for name, c := range map[string]struct {
		notes   []note
		isFound bool
	}{
		"a gateway's client without checks": {[]note{text(true), rows(false)}, true},
		"a replay without checks":           {[]note{rows(false), {commitID: "1", peers: []string{"a/-"}}}, true},
		"a direct writer":                   {[]note{text(false), rows(true)}, true},
		"a cascade that the server logs":    {[]note{rows(false), rows(true)}, true},
		"a copied batch":                    {[]note{text(false), rows(false)}, false},
		"a stream's transaction":            {[]note{{isStream: true}, rows(true)}, false},
	} {
		f := finder{req: &undov1.FindPartsRequest{Filter: filter}, keep: 1}
		if err := f.visit(&tailer.Txn[[]note]{Rows: c.notes, Time: now}); err != nil {
			t.Fatal(err)
		}
		if isFound := len(f.parts) > 0; isFound != c.isFound {
			t.Errorf("%s: found is %t", name, isFound)
		}
	}
}
