package session

import (
	"bytes"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func resultIn(schema string) (out []byte) {
	column := wire.AppendColumn(nil, &wire.Column{Schema: schema, Name: "olddb"}, 0)
	for i, p := range [][]byte{{2}, column, column, []byte("\x03def\x05olddb and more")} {
		out = append(append(out, byte(len(p)), 0, 0, byte(i+1)), p...)
	}
	return out
}

func patchInChunks(response []byte, size int) (out []byte) {
	h := headerPatcher{databases: rewrite.Databases{{Name: "old", DBName: "o"}, {Name: "legacy", DBName: "olddb"}}}
	h.reset(wire.ResponseQuery)
	for chunk := range slices.Chunk(response, size) {
		out = append(out, h.patch(chunk)...)
	}
	return out
}

func TestHeaderPatcher(t *testing.T) {
	for i := range resultIn("olddb") {
		if got := patchInChunks(resultIn("olddb"), i+1); !bytes.Equal(got, resultIn("legacy")) {
			t.Fatalf("chunks of %d bytes: %q", i+1, got)
		}
	}
}

func FuzzHeaderPatcher(f *testing.F) {
	f.Add(resultIn("olddb"))
	f.Fuzz(func(t *testing.T, response []byte) {
		if !bytes.Equal(patchInChunks(response, 1), patchInChunks(response, len(response)+1)) {
			t.Error("the output depends on the chunk size")
		}
	})
}
