package cascades

import (
	"testing"

	"github.com/klauspost/compress/s2"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
)

func FuzzDecodePart(f *testing.F) {
	b := &recordBuilder{images: []*undov1.Images{{Table: new("t"), Rows: []*undov1.ImagePair{{Before: []byte{0}}}}}}
	seed, _ := b.encode()
	f.Add(seed)
	f.Fuzz(func(_ *testing.T, data []byte) {
		if n, _ := s2.DecodedLen(data); n < 1<<20 { // larger claims only slow the fuzzer down
			_, _ = decodePart(data)
		}
	})
}
