package event

import (
	"encoding/binary"
	"testing"
)

// TestBefore: a log's files go on after the last number of six digits.
func TestBefore(t *testing.T) {
	list := []Mark{{}, {"binlog.000009", 900}, {"binlog.000010", 4}, {"binlog.000010", 5}, {"binlog.999999", 4}, {"binlog.1000000", 4}}
	for i, a := range list {
		for k, b := range list {
			if a.Before(b) != (i < k) {
				t.Errorf("%v before %v: %v", a, b, a.Before(b))
			}
		}
	}
}

// TestLocate: a locator counts on where servers do not say where an event ends, or only the lower 32 bits of that.
func TestLocate(t *testing.T) {
	const large = 1 << 32
	for name, tt := range map[string]struct {
		at         uint64
		kind       Type
		end, flags uint32
		origin     Origin
		want       uint64
	}{
		"the next event":            {100, typeXID, 130, 0, Logged, 130},
		"one behind what is known":  {100, typeXID, 900, 0, Logged, 900},
		"one without an end":        {100, typeXID, 0, 0, Logged, 130},
		"one that crosses 4 GiB":    {large - 10, typeXID, 20, 0, Logged, large + 20},
		"one behind 4 GiB":          {large + 20, typeXID, 50, 0, Logged, large + 50},
		"one that is in no file":    {100, typeMariaGTIDList, 900, flagArtificial, Made, 100},
		"the key of a resumed file": {100, typeMariaEncryption, 0, 0, Made, 100},
	} {
		raw := make([]byte, 30)
		raw[0], raw[4], raw[17] = 1, byte(tt.kind), byte(tt.flags)
		binary.LittleEndian.PutUint32(raw[13:], tt.end)
		l := NewLocator()
		l.at = Mark{"binlog.000001", tt.at}
		if origin, err := l.Pass(raw); err != nil || origin != tt.origin || l.Mark().At != tt.want {
			t.Errorf("%s: origin %d at %d (%v), want %d at %d", name, origin, l.Mark().At, err, tt.origin, tt.want)
		}
	}
}
