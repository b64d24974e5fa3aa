package event

import (
	"encoding/binary"
	"testing"
)

// TestCoordinatesBefore checks the ordering, including file numbers that grow past six digits.
func TestCoordinatesBefore(t *testing.T) {
	list := []Coordinates{
		{}, {"binlog.000009", 900}, {"binlog.000010", 4}, {"binlog.000010", 5}, {"binlog.999999", 4},
		{"binlog.1000000", 4},
	}
	for i, a := range list {
		for k, b := range list {
			if a.Before(b) != (i < k) {
				t.Errorf("%v before %v: %v", a, b, a.Before(b))
			}
		}
	}
}

// TestLocatorAdvance checks offset tracking when the event header omits the end offset or has only
// its low 32 bits.
func TestLocatorAdvance(t *testing.T) {
	const large = 1 << 32
	for name, tt := range map[string]struct {
		at         uint64
		kind       Type
		end, flags uint32
		origin     Origin
		want       uint64
	}{
		"the next event":                     {100, TypeXID, 130, 0, OriginBinlog, 130},
		"after skipped events":               {100, TypeXID, 900, 0, OriginBinlog, 900},
		"no end offset":                      {100, TypeXID, 0, 0, OriginBinlog, 130},
		"crosses 4 GiB":                      {large - 10, TypeXID, 20, 0, OriginBinlog, large + 20},
		"past 4 GiB":                         {large + 20, TypeXID, 50, 0, OriginBinlog, large + 50},
		"artificial event":                   {100, TypeMariaGTIDList, 900, flagArtificial, OriginArtificial, 100},
		"encryption event of a resumed file": {100, TypeMariaEncryption, 0, 0, OriginArtificial, 100},
	} {
		raw := make([]byte, 30)
		raw[0], raw[4], raw[17] = 1, byte(tt.kind), byte(tt.flags)
		binary.LittleEndian.PutUint32(raw[13:], tt.end)
		l := NewLocator()
		l.at = Coordinates{"binlog.000001", tt.at}
		if origin, err := l.Advance(raw); err != nil || origin != tt.origin || l.Coordinates().Offset != tt.want {
			t.Errorf("%s: origin %d at %d (%v), want %d at %d",
				name, origin, l.Coordinates().Offset, err, tt.origin, tt.want)
		}
	}
}
