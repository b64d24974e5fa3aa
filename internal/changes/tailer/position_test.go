package tailer

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

func parsePosition(t *testing.T, f gtid.Flavor, text string) gtid.Position {
	t.Helper()
	p, err := gtid.Parse(f, text)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// TestTracker checks that GTIDs added in any order produce the position that a server would report.
func TestTracker(t *testing.T) {
	const a, b = "11111111-1111-1111-1111-111111111111", "22222222-2222-2222-2222-222222222222"
	set, _ := parsePosition(t, gtid.MySQL, a+":1,"+b+":1").Set()
	sids := set.SIDs()
	my := NewTracker(parsePosition(t, gtid.MySQL, a+":1-5"))
	for _, id := range []ID{
		{SID: sids[0], Number: 6}, {SID: sids[1], Number: 3}, {SID: sids[0], Number: 7}, {SID: sids[0], Number: 9},
		{SID: sids[1], Number: 1},
	} {
		if p, err := my.Position(); err != nil || id.In(p) {
			t.Errorf("position contains %v before it was added (%v)", id, err)
		}
		my.Add(id)
		if p, err := my.Position(); err != nil || !id.In(p) {
			t.Errorf("%v is missing from %v after it was added (%v)", id, p, err)
		}
	}
	if got, err := my.Position(); err != nil || got.String() != a+":1-7:9,"+b+":1:3" {
		t.Errorf("got %v (%v)", got, err)
	}
	ma := NewTracker(parsePosition(t, gtid.MariaDB, "0-1-5,1-1-7"))
	ma.Add(ID{Triple: gtid.Triple{Server: 1, Seq: 6}})
	ma.Add(ID{Triple: gtid.Triple{Server: 2, Seq: 7}})
	if got, err := ma.Position(); err != nil || got.String() != "0-2-7,1-1-7" {
		t.Errorf("got %v (%v)", got, err)
	}
}
