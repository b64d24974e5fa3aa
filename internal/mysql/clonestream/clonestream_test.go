package clonestream

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"
)

// fileResponse returns a made-up response that announces a file.
func fileResponse(name string) []byte {
	raw := make([]byte, nameAt)
	binary.BigEndian.PutUint32(raw, descriptorVersion)
	binary.BigEndian.PutUint32(raw[kindAt:], kindFile)
	binary.BigEndian.PutUint32(raw[nameLengthAt:], uint32(len(name)+1))
	return append(append([]byte{responseDescriptor, engineInnoDB, 0}, raw...), name+"\x00"...)
}

func framed(responses ...[]byte) (out []byte) {
	for _, r := range responses {
		out = append(binary.BigEndian.AppendUint32(out, uint32(len(r))), r...)
	}
	return out
}

func TestForgedRecording(t *testing.T) {
	good := fileResponse("./shop/item#p#p0.ibd")
	loadsPlugin := []byte("\x07\x01\x00\x00\x00p\x04\x00\x00\x00p.so")
	for _, forged := range [][]byte{
		fileResponse("/etc/x.ibd"), fileResponse("./a/../../x.ibd"), fileResponse("mysqld-auto.cnf"),
		fileResponse("my.cnf\x00.ibd"), fileResponse("my.cnf/."), good[:len(good)-3], loadsPlugin, nil,
	} {
		p, sent := &player{from: bytes.NewReader(framed(good, forged, []byte{responseComplete}))}, 0
		err := p.play(commandExecute, func([]byte) bool {
			sent++
			return true
		})
		if !errors.Is(err, ErrMalformed) || sent != 1 {
			t.Errorf("%q: sent %d responses, and got %v", forged, sent, err)
		}
	}
}

func FuzzPlay(f *testing.F) {
	f.Add(framed(fileResponse("mysql.ibd"), []byte{responseComplete}))
	f.Fuzz(func(_ *testing.T, recording []byte) {
		for _, command := range []byte{commandInit, commandExecute} {
			_ = (&player{from: bytes.NewReader(recording)}).play(command, func([]byte) bool { return true })
		}
	})
}
