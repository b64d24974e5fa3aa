package merge

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
)

func TestSpool(t *testing.T) {
	s := &spool{dir: t.TempDir(), limit: func() int64 { return 2500 }}
	defer s.close()
	rows := func(b byte) []*changev1.RowEvents {
		return []*changev1.RowEvents{{Bodies: [][]byte{bytes.Repeat([]byte{b}, 1000)}}}
	}
	var chunks []chunk
	for b := range byte(2) {
		c, err := s.write(rows(b))
		if err != nil {
			t.Fatal(err)
		}
		chunks = append(chunks, c)
	}
	if _, err := s.write(rows(2)); !errors.Is(err, ErrSpoolFull) {
		t.Errorf("a write beyond the limit: %v", err)
	}
	if names, err := os.ReadDir(s.dir); len(names) > 0 || err != nil {
		t.Errorf("a crash would leave %v: %v", names, err)
	}
	for b, c := range chunks {
		got, err := c.read()
		if err != nil || !bytes.Equal(got[0].GetBodies()[0], rows(byte(b))[0].GetBodies()[0]) {
			t.Errorf("chunk %d differs: %v", b, err)
		}
		s.release(c)
	}
	if s.size() != 0 || len(s.files) != 0 {
		t.Errorf("%d bytes remain in %d files", s.size(), len(s.files))
	}
}
