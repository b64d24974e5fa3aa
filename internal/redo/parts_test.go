package redo

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"reflect"
	"testing"
)

func sampleStream() (statements []Statement, stream []byte) {
	statements = []Statement{
		{SQL: []byte("UPDATE t SET a = 1"), Database: "é", InsertID: 1 << 63, UnixMicro: 5, Affected: 2, Found: true},
		{SQL: []byte("SELECT 1"), Affected: -1, Kind: CheckOverwritten, Digest: 1 << 63},
	}
	for i := range statements {
		stream = AppendStatement(stream, &statements[i])
	}
	return statements, stream
}

// A stream that ends inside a statement must not look complete.
func TestStream(t *testing.T) {
	want, stream := sampleStream()
	if got, err := ReadStatements(bytes.NewReader(stream)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v: %v", got, want, err)
	}
	firstEnd := len(AppendStatement(nil, &want[0]))
	for n := 1; n < len(stream); n++ {
		_, err := ReadStatements(bytes.NewReader(stream[:n]))
		if errors.Is(err, ErrInvalidEncoding) == (n == firstEnd) {
			t.Errorf("the first %d bytes: %v", n, err)
		}
	}
}

func TestManifest(t *testing.T) {
	reserve, part := sampleStream()
	want := &Manifest{Sums: [][sha256.Size]byte{sha256.Sum256(part), {1}}, Reserve: reserve}
	got, err := UnpackManifest(string(want.pack()))
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v: %v", got, want, err)
	}
	if got.Check(1, part) != nil || got.Check(2, part) == nil || got.Check(1, nil) == nil {
		t.Error("Check must accept only the saved content of each part")
	}
	if m, err := UnpackManifest(string(Pack(reserve))); m != nil || err != nil {
		t.Errorf("a record without parts has the manifest %+v: %v", m, err)
	}
}

func FuzzUnpackManifest(f *testing.F) {
	reserve, _ := sampleStream()
	f.Add(string((&Manifest{Sums: make([][sha256.Size]byte, 1), Reserve: reserve}).pack()))
	f.Fuzz(func(t *testing.T, packed string) {
		m, err := UnpackManifest(packed)
		if m == nil || err != nil {
			return
		}
		if again, err := UnpackManifest(string(m.pack())); err != nil || !reflect.DeepEqual(again, m) {
			t.Errorf("%+v became %+v: %v", m, again, err)
		}
	})
}
