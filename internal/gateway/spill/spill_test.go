package spill

import (
	"io"
	"os"
	"testing"
)

func TestBuffer(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	var b Buffer
	defer b.Reset()
	add := func(s string) { b.Tail = append(b.Tail, s...) }
	spill := func() {
		if err := b.Spill(nil); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(want string) {
		t.Helper()
		if got, err := io.ReadAll(b.Reader()); err != nil || string(got) != want || b.Size() != int64(len(want)) {
			t.Errorf("content %q of size %d, want %q: %v", got, b.Size(), want, err)
		}
	}
	add("abc")
	spill()
	add("def")
	expect("abcdef")
	b.Truncate(4)
	expect("abcd")
	b.Truncate(2)
	add("x")
	spill()
	add("y")
	expect("abxy")
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Errorf("the file has the name %s", files[0].Name())
	}

	b.Reset()
	t.Setenv("TMPDIR", dir+"/missing")
	add("kept")
	if b.Spill(nil) == nil {
		t.Error("no error without a directory")
	}
	expect("kept")
}
