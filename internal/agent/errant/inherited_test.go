package errant

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

func TestInheritedTransactionsNeedNoSaving(t *testing.T) {
	const uuid = "00000000-0000-0000-0000-000000000001"
	parse := func(flavor gtid.Flavor, text string) gtid.Position {
		p, err := gtid.Parse(flavor, text)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	clone, primary := parse(gtid.MySQL, uuid+":1-9"), Primary{Executed: parse(gtid.MySQL, uuid+":1-5")}
	for inherited, want := range map[string]string{"": uuid + ":6-9", uuid + ":1-8": uuid + ":9", uuid + ":1-9": ""} {
		found, err := Binlogs{}.Find(Server{Executed: clone, Purged: clone}, primary.With(inherited))
		if err != nil || found.Unsaved != want {
			t.Errorf("with %q: unsaved %q, %v; want %q", inherited, found.Unsaved, err, want)
		}
	}
	p := Primary{Executed: parse(gtid.MariaDB, "0-2-20")}.With("0-1-9")
	if !p.has(gtid.Triple{Server: 1, Seq: 9}) || p.has(gtid.Triple{Server: 1, Seq: 10}) {
		t.Errorf("MariaDB history: %+v", p)
	}
}
