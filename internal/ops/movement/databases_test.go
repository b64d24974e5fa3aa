package movement

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestSeparates(t *testing.T) {
	m := &reshardv1.Movement{Sources: endsOf("40-80", "80-"), Targets: endsOf("40-c0", "c0-")}
	for name, c := range map[string]struct {
		a, b byte
		want bool
	}{
		"they stay together": {0x80, 0xbf, false}, "they are split": {0xbf, 0xc0, true},
		"they were apart": {0x40, 0xc0, false}, "they do not move": {0x00, 0x10, false},
	} {
		if got := Separates(m, []byte{c.a}, []byte{c.b}); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

// TestManyDatabasesFitInRecord checks the stored size of a reshard of 2,000 databases with 20
// tables.
func TestManyDatabasesFitInRecord(t *testing.T) {
	m := &reshardv1.Movement{Sources: endsOf("-"), Targets: endsOf("-80", "80-")}
	for i := range 2000 {
		name := fmt.Sprint("tenant_", i)
		random := sha256.Sum256([]byte(name))
		d := &reshardv1.MovedDatabase{
			Name: &name, DbName: &name, Home: random[:8], Id: new(binary.BigEndian.Uint64(random[8:])),
		}
		for table := range 20 {
			d.Tables = append(d.Tables, &reshardv1.MovedTable{Name: new(fmt.Sprint("application_table_", table))})
		}
		move.AddDatabase(m, d)
	}
	encoded, err := proto.Marshal(m)
	if err == nil {
		encoded, err = topo.Compress(encoded)
	}
	if err != nil || len(encoded) > 128<<10 {
		t.Errorf("the record has %d bytes (%v)", len(encoded), err)
	}
}
