package repl

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// AcknowledgedPosition returns a position that contains every transaction that the replica has
// acknowledged. It returns nil unless the receiver is known to send no ACKs.
func (r *Repl) AcknowledgedPosition(ctx context.Context) (*string, error) {
	var p Progress
	state, err := r.readReceiverState(ctx)
	required, _ := r.requiredPosition()
	sendsNoAcks := err == nil && state.acks != nil && !*state.acks
	// A replica with a required position may have acknowledged more than it has now.
	if sendsNoAcks && required == "" {
		p, err = r.progress(ctx)
	}
	return p.Received, err
}

// AcknowledgeReceived sends one semi-sync ACK for the transactions that a MariaDB replica received
// before it enabled semi-sync. Its receiver acknowledges only new events, and the source sends none
// while commits wait. The source treats the start position of a semi-sync binlog dump as an ACK, so
// this method briefly opens a dump at the receiver's position. MySQL needs no such help.
func (r *Repl) AcknowledgeReceived(ctx context.Context) error {
	if !r.fl.IsMariaDB() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*remoteQueryBudget)
	defer cancel()
	res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
	if err != nil || len(res.Rows) != 1 {
		return wrap("read the replica status", err)
	}
	row := res.Map(0)
	if row["Slave_IO_Running"] != "Yes" || row["Master_Log_File"] == "" {
		return nil
	}
	offset, err := strconv.ParseUint(row["Read_Master_Log_Pos"], 10, 32)
	if err != nil {
		return fmt.Errorf("parse the receiver's position: %w", err)
	}
	c, err := client.Dial(ctx, client.Config{
		Network: "tcp", Addr: net.JoinHostPort(row["Master_Host"], row["Master_Port"]),
		User: r.login.User, Password: r.login.Secret(),
	})
	if err != nil {
		return fmt.Errorf("connect to the source: %w", err)
	}
	defer c.Close()
	if _, err := c.Exec(ctx, "SET @rpl_semi_sync_slave = 1, @mariadb_slave_capability = 4, "+
		"@master_binlog_checksum = @@GLOBAL.binlog_checksum"); err != nil {
		return fmt.Errorf("request semi-sync from the source: %w", err)
	}
	// COM_BINLOG_DUMP: offset, flags (BINLOG_DUMP_NON_BLOCK), server ID (0 displaces no replica),
	// file.
	header := append(binary.LittleEndian.AppendUint32(nil, uint32(offset)), 1, 0, 0, 0, 0, 0)
	packets, err := c.Stream(ctx, wire.ComBinlogDump, header, []byte(row["Master_Log_File"]))
	if err == nil {
		_, err = packets.Next()
	}
	return wrap("start a binlog dump on the source", err)
}
