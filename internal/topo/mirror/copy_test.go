package mirror

import (
	"reflect"
	"testing"

	"github.com/pelorusdb/pelorus/internal/topo"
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
