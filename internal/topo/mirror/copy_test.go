package mirror

import (
	"bytes"
	"crypto/rand"
	"errors"
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

func FuzzDecode(f *testing.F) {
	seed, err := Copy{Ranges: map[string]topo.Range{"users/": {Records: map[string][]byte{"users/a": {1}}}}}.Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Decode(data)
		if err != nil {
			return
		}
		if data, err = c.Encode(); err != nil {
			t.Fatal(err)
		}
		if again, err := Decode(data); err != nil || !reflect.DeepEqual(again, c) {
			t.Errorf("got %+v, %v; want %+v", again, err, c)
		}
	})
}

func TestSixteenShardsCopyTheKeyspace(t *testing.T) {
	for _, count := range []int{1, 2, 3, 16, 100, 1024} {
		ranges, err := vindex.SplitEven(count)
		copying := 0
		for _, r := range ranges {
			if copiesKeyspace(r.Name()) {
				copying++
			}
		}
		if want := min(count, 16); copying != want || err != nil {
			t.Errorf("%d of %d shards copy the keyspace, want %d: %v", copying, count, want, err)
		}
	}
}

func TestLargeUpload(t *testing.T) {
	stored := map[string]topo.KV{}
	// The second upload is shorter, and leaves parts of the first behind.
	for _, size := range []int{topo.MaxTxnBytes + 1, 10} {
		record := make([]byte, size)
		_, _ = rand.Read(record) // never fails
		c := Copy{Ranges: map[string]topo.Range{"users/": {Records: map[string][]byte{"users/ann": record}}}}
		ops, err := c.UploadOps("zone1-1")
		for _, op := range ops {
			err = errors.Join(err, topo.CheckTxn([]topo.Cmp{{Key: lineage.StateKey}}, []topo.Op{op}))
			stored[op.Key] = topo.KV{Value: op.Value}
		}
		got, decodeErr := DecodeUpload(stored, "zone1-1")
		if err != nil || !bytes.Equal(got.Ranges["users/"].Records["users/ann"], record) {
			t.Errorf("a record of %d bytes did not survive: %v, %v", size, err, decodeErr)
		}
	}
}
