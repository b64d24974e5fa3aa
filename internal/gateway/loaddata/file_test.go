package loaddata

import (
	"errors"
	"io"
	"slices"
	"testing"
)

// fakePackets simulates a client that sends these packets and then disconnects.
type fakePackets []string

var errGone = errors.New("the client is gone")

func (p *fakePackets) ReadPacket() ([]byte, error) {
	if len(*p) == 0 {
		return nil, errGone
	}
	b := []byte((*p)[0])
	*p = (*p)[1:]
	return b, nil
}

func TestFile(t *testing.T) {
	from := fakePackets{"a,b\n", "c", "", "SELECT 1"}
	f := NewFile(&from)
	if got, err := io.ReadAll(f); string(got) != "a,b\nc" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
	if n, err := f.Read(make([]byte, 1)); n != 0 || err != io.EOF {
		t.Errorf("after the end: %d, %v", n, err)
	}
	if err := f.Drain(); err != nil || !slices.Equal(from, fakePackets{"SELECT 1"}) {
		t.Errorf("%v: remaining packets are %q", err, from)
	}
}

func TestFileDrained(t *testing.T) {
	from := fakePackets{"abc", "def", "", "SELECT 1"}
	f := NewFile(&from)
	if _, err := io.ReadFull(f, make([]byte, 2)); err != nil {
		t.Fatal(err)
	}
	if err := f.Drain(); err != nil || !slices.Equal(from, fakePackets{"SELECT 1"}) {
		t.Errorf("%v: remaining packets are %q", err, from)
	}
	truncated := fakePackets{"abc"}
	if err := NewFile(&truncated).Drain(); !errors.Is(err, errGone) {
		t.Errorf("truncated file: %v", err)
	}
}

func TestIsCharset(t *testing.T) {
	for name, want := range map[string]bool{
		"utf8mb4": true, "latin1_x": true, "": true, "utf8 x": false, "a'b": false, "ä": false,
	} {
		if got := isCharset(name); got != want {
			t.Errorf("%q: %v", name, got)
		}
	}
}
