package wire

import (
	"bytes"
	"reflect"
	"slices"
	"testing"
)

func rowsOfBulk(b Bulk) (rows [][]Param) {
	for _, row := range b.Rows() {
		rows = append(rows, slices.Clone(row))
	}
	return rows
}

func TestBulk(t *testing.T) {
	null := TextParam("")
	null.Null = true
	null.Raw = nil
	want := [][]Param{{IntParam(1), TextParam("a")}, {IntParam(2), null}}
	payload := AppendBulk(nil, 7, want)
	b, err := ParseBulk(payload, 2, nil)
	if got := rowsOfBulk(b); err != nil || b.OmitsValues || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}

	const typesAt, rowsAt = 7, 11
	withoutTypes := slices.Concat(payload[:typesAt-2], []byte{0, 0}, payload[rowsAt:])
	if again, err := ParseBulk(withoutTypes, 2, b.Types); err != nil || !reflect.DeepEqual(rowsOfBulk(again), want) {
		t.Errorf("with the earlier types: %+v, %v", again, err)
	}
	for _, bad := range [][]byte{withoutTypes, payload[:rowsAt], payload[:len(payload)-1]} {
		if _, err := ParseBulk(bad, 2, nil); err == nil {
			t.Errorf("%x was accepted", bad)
		}
	}
	payload[len(payload)-1] = indicatorDefault
	if b, err := ParseBulk(payload, 2, nil); err != nil || !b.OmitsValues {
		t.Errorf("with DEFAULT: %+v, %v", b, err)
	}
}

func FuzzBulk(f *testing.F) {
	f.Add(AppendBulk(nil, 1, [][]Param{{IntParam(1), TextParam("x")}, {IntParam(2), TextParam("")}}), uint8(2))
	f.Fuzz(func(t *testing.T, p []byte, nparams uint8) {
		b, err := ParseBulk(p, int(nparams), nil)
		if err != nil {
			return
		}
		again, err := ParseBulk(AppendBulk(nil, 1, rowsOfBulk(b)), int(nparams), nil)
		if err != nil || again.Count != b.Count {
			t.Errorf("%d rows became %d, %v", b.Count, again.Count, err)
		}
	})
}

func TestMetadataPadder(t *testing.T) {
	// A procedure's response has several results. Its rows look like column definitions.
	response := func(caps Capability) (out []byte) {
		add := func(payload []byte) { out = append(AppendHeader(out, len(payload), 1), payload...) }
		column := &Column{Schema: "d", Table: "t", Name: "c", Type: TypeLong}
		for range 2 {
			add(AppendColumnCount(nil, 1, caps))
			add(AppendColumn(nil, column, caps))
			add(AppendEOF(nil, 0, StatusMoreResults))
			add(AppendColumn(nil, column, 0))
			add(AppendEOF(nil, 0, StatusMoreResults))
		}
		add(AppendOK(nil, OK{}, caps, false))
		return out
	}
	for _, server := range []Capability{0, MariaDBExtendedMetadata} {
		for _, size := range []int{1, 7, 1000} {
			var m MetadataPadder
			m.Reset(ResponseQuery, server, MariaDBExtendedMetadata)
			var got []byte
			for piece := range slices.Chunk(response(server), size) {
				got = append(got, m.Pad(piece)...)
			}
			if want := response(MariaDBExtendedMetadata); !bytes.Equal(got, want) {
				t.Errorf("capabilities %x, pieces of %d bytes:\n got %x\nwant %x", server, size, got, want)
			}
		}
	}
}
