# Replaces the values that differ between runs with placeholders. Their fields must still exist.

# Keeps only the type of the values at these paths.
def mask(paths): (paths | select(. != null)) |= "<\(type)>";

def mask_generated: walk(
  if type == "string" then
    sub("^\\d{4}-\\d\\d-\\d\\dT[\\d:.]+Z$"; "<time>")
  elif type == "object" then
    with_entries(if .key | test("^id$|Id$|^etag$|[rR]evision$") then mask(.value) else . end)
  else . end);
