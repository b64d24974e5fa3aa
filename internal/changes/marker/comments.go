package marker

// An online schema change starts its statements with comments, which readers of the binlog
// recognize. SwapComment precedes a swap and holds the submitted statement in hexadecimal.
// ChangeComment holds the ID of the change. Readers see such a comment only if the connection has
// sealed its statement; see ddlnote.Sign.
const SwapComment, ChangeComment = "/* pelorus:alter ", "/* pelorus:change "

// KeysChangeID takes the place of the ID in a statement that converts a foreign key between the
// servers and the gateways. Change feeds omit it, since clients still see the key. For all other
// readers it is ordinary DDL.
const KeysChangeID = "keys"

// RelatedComment takes the place of ChangeComment in the statements on the children of the changed
// table. Together they leave a child's definition as it was, so readers of the binlog ignore them.
const RelatedComment = "/* pelorus:related "
