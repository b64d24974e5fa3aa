package backups

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func tarOf(h tar.Header) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	_, _ = w.WriteHeader(&h), w.Close()
	return b.Bytes()
}

func xbPath(name string) []byte {
	return append(binary.LittleEndian.AppendUint32(nil, uint32(len(name))), name...)
}

func xbChunk(kind, name string, rest ...byte) []byte {
	return slices.Concat([]byte("XBSTCK01\x00"+kind), xbPath(name), rest)
}

func xbFile(name string) []byte {
	return slices.Concat(xbChunk("P", name, 1), make([]byte, 19), []byte("x"), xbChunk("E", name))
}

func TestForgedBackup(t *testing.T) {
	for _, h := range []tar.Header{
		{Name: "../outside"}, {Name: "/outside"}, {Name: "db/t.isl"},
		{Name: "link", Typeflag: tar.TypeSymlink, Linkname: "/etc"},
	} {
		if err := untar(bytes.NewReader(tarOf(h)), t.TempDir()+"/data"); !errors.Is(err, errUnsafe) {
			t.Errorf("tar entry %s: %v", h.Name, err)
		}
	}
	dir := t.TempDir() + "/data"
	if err := untar(bytes.NewReader(tarOf(tar.Header{Name: "mysqld-auto.cnf"})), dir); err != nil {
		t.Error(err)
	}
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Error("persisted options were extracted")
	}

	good := slices.Concat(xbFile("db/t.ibd"), xbChunk("R", "a", xbPath("b")...), xbChunk("S", "b", make([]byte, 8)...))
	for _, forged := range [][]byte{
		xbFile("../outside"), xbFile("/outside"), xbChunk("R", "a", xbPath("../outside")...),
		xbChunk("D", "../outside"),
		xbChunk("?", "outside"), xbFile("a")[:20],
	} {
		var out bytes.Buffer
		err := copyXbstream(&out, bytes.NewReader(slices.Concat(good, forged)), nil)
		if !errors.Is(err, errUnsafe) || !bytes.Equal(out.Bytes(), good) {
			t.Errorf("chunk %q: %v; passed on %q", forged, err, out.Bytes())
		}
	}

	options := filepath.Join(dir, "backup-my.cnf")
	const kept = "[mysqld]\ninnodb_page_size=16384\ninnodb_data_file_path=ibdata1:12M:autoextend\n"
	err := errors.Join(os.WriteFile(options, []byte(kept+strings.Join([]string{
		"plugin_dir=/tmp", "plugin_load=../x.so", "init_file=/tmp/x", "!include /tmp/x", "innodb_data_file_path=/x:1M",
	}, "\n")), 0o600), restrictOptions(dir))
	if got, _ := os.ReadFile(options); err != nil || string(got) != kept {
		t.Errorf("options: %v\n%s", err, got)
	}
}

func FuzzUnpack(f *testing.F) {
	f.Add(xbFile("db/t.ibd"))
	f.Add(tarOf(tar.Header{Name: "ibdata1"}))
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = copyXbstream(io.Discard, bytes.NewReader(data), nil)
		parent := t.TempDir()
		_ = untar(bytes.NewReader(data), parent+"/data")
		if entries, _ := os.ReadDir(parent); len(entries) != 1 {
			t.Errorf("files were written outside the directory: %v", entries)
		}
	})
}
