package wire

import (
	"errors"
	"fmt"
	"io"
)

// ErrSource indicates that reading the LOCAL INFILE data failed, as opposed to a connection
// failure. The caller must close the connection so that the server does not treat the file as
// complete.
var ErrSource = errors.New("reading the source of LOAD DATA LOCAL failed")

// infileChunk is the payload size of file packets. With its header, a packet fills one large write.
const infileChunk = largeWindow - headerLen

// SendFile implements the client side of LOCAL INFILE. It sends the content of r followed by an
// empty packet. Sequence numbers continue from the server's request.
func (c *Conn) SendFile(r io.Reader) error {
	b := takeLarge()
	defer b.free()
	for {
		n, err := io.ReadFull(r, b.b[:infileChunk])
		if n > 0 {
			if werr := c.WritePacket(b.b[:n]); werr != nil {
				return werr
			}
		}
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			if err := c.WritePacket(nil); err != nil {
				return err
			}
			return c.Flush()
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrSource, err)
		}
	}
}
