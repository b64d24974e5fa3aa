package archive_test

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func sample(tb testing.TB) []byte {
	tb.Helper()
	store := mem.New()
	var ops []topo.Op
	for _, key := range []string{"users/app", "future/x", "locks/a", "leases/k/0", "nodes/n", "lease_blocks/k/0/1"} {
		ops = append(ops, topo.Op{Key: key, Value: []byte{0xff}})
	}
	_, txnErr := store.Txn(tb.Context(), nil, ops)
	a, err := archive.Export(tb.Context(), store)
	data, encodeErr := a.Encode()
	if err := errors.Join(txnErr, err, encodeErr); err != nil {
		tb.Fatal(err)
	}
	return data
}

func TestExportKeepsDurableRecords(t *testing.T) {
	a, err := archive.Decode(sample(t))
	want := []archive.Record{
		{Key: "future/x", Value: []byte{0xff}, Revision: 2}, {Key: "users/app", Value: []byte{0xff}, Revision: 2},
	}
	if err != nil || !reflect.DeepEqual(a.Records, want) {
		t.Errorf("got %+v, %v; want %+v", a, err, want)
	}
}

func TestDecodeRejectsDamage(t *testing.T) {
	data := bytes.TrimSpace(sample(t))
	for i := range data {
		flipped := bytes.Clone(data)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{data[:i], flipped} {
			if _, err := archive.Decode(damaged); !errors.Is(err, topo.ErrInvalid) {
				t.Fatalf("damage at byte %d: got %v", i, err)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(sample(f))
	f.Fuzz(func(t *testing.T, data []byte) {
		if a, err := archive.Decode(data); err == nil && a.Count(topo.ClassTransient) > 0 {
			t.Errorf("accepted a lease or lock: %+v", a)
		}
	})
}
